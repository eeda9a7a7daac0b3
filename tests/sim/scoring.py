"""Simulates a fraud scoring service, and a governor who changes rule R28, in runs with held
payments.

The service attests before a payment, with it, after it, twice or never. Some attestations expire
before the payment arrives, and some come from an unapproved account. A node's wait for the service
(`score_within`) is outside its core, so here an attestation is simply late. All draws use a
separate random stream.
"""

from dataclasses import dataclass, field
from random import Random

from msgspec.structs import replace

from tallystick.common.errors import require_present
from tallystick.contracts.state import BlockResult
from tallystick.network.proofs.governance_records import (
    LIMITS,
    ROLE,
    RULES_KEY,
    SCORE_MAX,
    SCORES_OFF,
    LimitsRecord,
    RoleRecord,
    ScoreRule,
    decode_limits,
    latest_limits,
    role_key,
    setting_digest,
)
from tallystick.network.proofs.receipts import Outcome
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.genesis import Genesis, account_id
from tallystick.network.wire.ids import ParticipantId
from tallystick.network.wire.transactions import (
    Attest,
    Change,
    NewLimit,
    NewRole,
    Payment,
    Subject,
    Transaction,
)
from tallystick.network.wire.transactions.codec import decode
from tests.sim import held_payments
from tests.sim.checkers.scores import R28, ScoreChecker
from tests.sim.crypto import TransactionSigner
from tests.sim.world import World

HIGH_POINTS = 7_000
SERVICE_BANK = ParticipantId(2)
"""The bank whose root account is the initial scoring service."""
SERVICE_KEY = role_key("score")


def initial_scores(genesis: Genesis) -> ScoreChecker:
    """Return the score model for a new network, with its initial service and rule."""
    service = account_id(TransactionSigner(genesis).chain, SERVICE_BANK, 0)
    return ScoreChecker(
        service,
        _random_rule(Random(f"scoring/{genesis.engine}/{genesis.name}")),
        held_payments.REVIEW_MAX_MINOR,
    )


def _random_rule(rng: Random) -> ScoreRule:
    return ScoreRule(HIGH_POINTS, rng.random() < 0.8, rng.random() < 0.5, rng.choice((0, 20, 50)))


def build_initial_state(level: int, genesis: Genesis) -> BlockResult:
    """Return the initial state of `held_payments`, with an approved scoring service
    and limits for rule R28.
    """
    state, scores = held_payments.build_initial_state(level, genesis), initial_scores(genesis)
    limits, rule_limit = (
        decode_limits(state.records[RULES_KEY]),
        require_present(scores.rule, "a rule").limit,
    )
    added = [
        replace(limit, rule=R28, limit_minor=rule_limit) for limit in limits if limit.rule == 1
    ]
    state.records[RULES_KEY] = LIMITS.encode(LimitsRecord(2, (*limits, *added)))
    state.records[SERVICE_KEY] = ROLE.encode(RoleRecord(1, scores.service, 0, 0, b"", b""))
    return state


@dataclass(slots=True)
class ScoringWorkload:
    """Generates the transactions of `waiting.HeldPaymentWorkload`, attestations for its payments,
    and changes to the score rule and service.
    """

    world: World
    waiting: held_payments.HeldPaymentWorkload
    scores: ScoreChecker
    rng: Random
    later: list[tuple[int, bytes]] = field(default_factory=list)
    """Signed transactions to send later, each with its earliest send time."""

    def on_outcome(self, height: int, transaction: Transaction, outcome: Outcome) -> None:
        self.waiting.on_outcome(height, transaction, outcome)

    def make_transaction(self) -> bytes | None:
        """Return a transaction, or None to let the client generate a different kind."""
        if self.later and min(self.later)[0] <= self._now_ms:
            self.later.sort()
            return self.later.pop(0)[1]
        if self.rng.random() < 0.03:
            return self._make_change()
        raw = self.waiting.make_transaction()
        if raw is None or not isinstance(payment := decode(raw), Payment):
            return raw
        if self.rng.random() < 0.5:  # small enough that only the score rule can trigger
            payment = replace(payment, amount_minor=self.rng.randint(1, 99))
            clients = self.waiting.clients
            raw = clients.purse.sign(payment, clients.find_payer(payment.account).key)
        return self._schedule_pair(payment, raw)

    @property
    def _now_ms(self) -> int:
        return self.waiting.clients.fake_ledger.wall_clock_ms()

    def _schedule_pair(self, payment: Payment, raw: bytes) -> bytes:
        """Return either the payment or its attestation, and schedule the other for later."""
        rng, now_ms = self.rng, self._now_ms
        match rng.choice(("with", "before", "before", "run out", "after", "twice", "never")):
            case "with":
                self.later.append((now_ms, raw))
            case "before":
                self.later.append((now_ms + 300, raw))
            case "run out":
                self.later.append((now_ms + 700, raw))
                return self._make_attestation(payment, valid_until_ms=now_ms + 600)
            case "after":
                self.later.append((now_ms + 100, self._make_attestation(payment)))
                return raw
            case "twice":
                self.later += [(now_ms, self._make_attestation(payment)), (now_ms + 300, raw)]
            case _:
                return raw
        return self._make_attestation(payment)

    def _make_attestation(self, payment: Payment, **changes: object) -> bytes:
        clients, rng = self.waiting.clients, self.rng
        attester = clients.find_payer(self.scores.service)
        if rng.random() < 0.1:
            attester = rng.choice(clients.payers)
        attestation_fields = {
            "id": clients.purse.digest(payment),
            "subject": int(Subject.SCORE if rng.random() < 0.95 else Subject.SCREENING),
            "value": rng.choice((0, HIGH_POINTS - 1, HIGH_POINTS, SCORE_MAX, SCORE_MAX + 1)),
            "basis": ZERO,
        }
        return clients.purse.sign(
            Attest(**clients.common_fields(attester, **attestation_fields, **changes)),  # type: ignore[arg-type]
            attester.key,
        )

    def _make_change(self) -> bytes | None:
        """Return a change to the score rule or service, based on one node's possibly stale
        state.
        """
        clients, rng = self.waiting.clients, self.rng
        cores = [host.core for host in self.world.honest_hosts if host.core is not None]
        if not cores:
            return None
        record = rng.choice(cores).ledger.state.record
        parts: dict[str, object] = {"limits": (), "tiers": (), "assets": (), "roles": ()}
        if rng.random() < 0.3:
            current_role = ROLE.decode(require_present(record(SERVICE_KEY), "the service"))
            holder = rng.choice(clients.payers).account
            parts["roles"] = (NewRole("score", holder, 0, setting_digest(current_role)),)
        else:
            rule_limit = _random_rule(rng).limit if rng.random() < 0.85 else SCORES_OFF
            current_limits = latest_limits(decode_limits(record(RULES_KEY)))
            parts["limits"] = tuple(
                NewLimit(
                    R28,
                    "USD",
                    tier,
                    rule_limit,
                    0,
                    setting_digest(current_limits[R28, "USD", tier]),
                )
                for tier in range(4)
            )
        governor = clients.payers[self.world.genesis.governor]
        return clients.purse.sign(Change(**clients.common_fields(governor, **parts)), governor.key)  # type: ignore[arg-type]  # the fields are of mixed types
