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

from tallystick.contracts import BlockResult
from tallystick.network.proofs.governance_records import (
    LIMITS,
    ROLE,
    RULES_KEY,
    SCORE_MAX,
    SCORES_OFF,
    LimitsRecord,
    RoleRecord,
    ScoreRule,
    latest,
    limits_in,
    replaced,
    role_key,
)
from tallystick.network.proofs.receipts import Outcome
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.errors import present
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
from tests.sim import waiting
from tests.sim.checkers.scores import R28, Scores
from tests.sim.crypto import Purse
from tests.sim.world import World

HIGH_POINTS = 7_000
SERVICE_BANK = ParticipantId(2)
"""The bank whose root account is the initial scoring service."""
SERVICE_KEY = role_key("score")


def first_scores(genesis: Genesis) -> Scores:
    """Return the score model for a new network, with its initial service and rule."""
    service = account_id(Purse(genesis).chain, SERVICE_BANK, 0)
    return Scores(service, _rule(Random(f"scoring/{genesis.engine}/{genesis.name}")), waiting.PEOPLE_MINOR)  # fmt: skip


def _rule(draw: Random) -> ScoreRule:
    return ScoreRule(HIGH_POINTS, draw.random() < 0.8, draw.random() < 0.5, draw.choice((0, 20, 50)))  # fmt: skip


def founded(genesis: Genesis) -> BlockResult:
    """Return the initial state of `waiting.founded`, with an approved scoring service and limits
    for rule R28.
    """
    first, scores = waiting.founded(genesis), first_scores(genesis)
    limits, number = limits_in(first.records[RULES_KEY]), present(scores.rule, "a rule").limit
    added = [replace(each, rule=R28, limit_minor=number) for each in limits if each.rule == 1]
    first.records[RULES_KEY] = LIMITS.encode(LimitsRecord(2, (*limits, *added)))
    first.records[SERVICE_KEY] = ROLE.encode(RoleRecord(1, scores.service, 0, 0, b"", b""))
    return first


@dataclass(slots=True)
class Scoring:
    """Generates the transactions of `waiting.Waiting`, attestations for its payments, and changes
    to the score rule and service.
    """

    world: World
    waiting: waiting.Waiting
    scores: Scores
    draw: Random
    later: list[tuple[int, bytes]] = field(default_factory=list)
    """Signed transactions to send later, each with its earliest send time."""

    def on_outcome(self, height: int, transaction: Transaction, outcome: Outcome) -> None:
        self.waiting.on_outcome(height, transaction, outcome)

    def make(self) -> bytes | None:
        """Return a transaction, or None to let the client generate a different kind."""
        if self.later and min(self.later)[0] <= self._now_ms:
            self.later.sort()
            return self.later.pop(0)[1]
        if self.draw.random() < 0.03:
            return self._change()
        raw = self.waiting.make()
        if raw is None or not isinstance(payment := decode(raw), Payment):
            return raw
        if self.draw.random() < 0.5:  # small enough that only the score rule can trigger
            payment = replace(payment, amount_minor=self.draw.randint(1, 99))
            clients = self.waiting.clients
            raw = clients.purse.sign(payment, clients.account_of(payment.account).key)
        return self._first_of(payment, raw)

    @property
    def _now_ms(self) -> int:
        return self.waiting.clients.town.shown_ms()

    def _first_of(self, payment: Payment, raw: bytes) -> bytes:
        """Return either the payment or its attestation, and schedule the other for later."""
        draw, now_ms = self.draw, self._now_ms
        match draw.choice(("with", "before", "before", "run out", "after", "twice", "never")):
            case "with":
                self.later.append((now_ms, raw))
            case "before":
                self.later.append((now_ms + 300, raw))
            case "run out":
                self.later.append((now_ms + 700, raw))
                return self._statement(payment, valid_until_ms=now_ms + 600)
            case "after":
                self.later.append((now_ms + 100, self._statement(payment)))
                return raw
            case "twice":
                self.later += [(now_ms, self._statement(payment)), (now_ms + 300, raw)]
            case _:
                return raw
        return self._statement(payment)

    def _statement(self, payment: Payment, **changes: object) -> bytes:
        clients, draw = self.waiting.clients, self.draw
        who = clients.account_of(self.scores.service)
        if draw.random() < 0.1:
            who = draw.choice(clients.payers)
        said = {
            "id": clients.purse.digest(payment),
            "subject": int(Subject.SCORE if draw.random() < 0.95 else Subject.SCREENING),
            "value": draw.choice((0, HIGH_POINTS - 1, HIGH_POINTS, SCORE_MAX, SCORE_MAX + 1)),
            "basis": ZERO,
        }
        return clients.purse.sign(Attest(**clients.fields(who, **said, **changes)), who.key)  # type: ignore[arg-type]  # the fields are of mixed types

    def _change(self) -> bytes | None:
        """Return a change to the score rule or service, based on one node's possibly stale
        state.
        """
        clients, draw = self.waiting.clients, self.draw
        cores = [host.core for host in self.world.honest if host.core is not None]
        if not cores:
            return None
        record = draw.choice(cores).ledger.state.record
        parts: dict[str, object] = {"limits": (), "tiers": (), "assets": (), "roles": ()}
        if draw.random() < 0.3:
            before = ROLE.decode(present(record(SERVICE_KEY), "the service"))
            holder = draw.choice(clients.payers).account
            parts["roles"] = (NewRole("score", holder, 0, replaced(before)),)
        else:
            number = _rule(draw).limit if draw.random() < 0.85 else SCORES_OFF
            now = latest(limits_in(record(RULES_KEY)))
            parts["limits"] = tuple(
                NewLimit(R28, "USD", tier, number, 0, replaced(now[R28, "USD", tier]))
                for tier in range(4)
            )
        governor = clients.payers[self.world.genesis.governor]
        return clients.purse.sign(Change(**clients.fields(governor, **parts)), governor.key)  # type: ignore[arg-type]  # the fields are of mixed types
