"""Simulated clients that open accounts, issue assets, pay, make typical mistakes, and retry at
another node if they get no response.

A client retries a well-formed transaction with the same bytes. All responses are passed to the
checkers.
"""

from dataclasses import dataclass, field
from random import Random
from typing import Protocol

from msgspec.structs import replace

from tallystick.network.proofs.receipts import Outcome, Status
from tallystick.network.wire.genesis import (
    AssetEntry,
    Genesis,
    ParticipantEntry,
    RuleEntry,
    account_id,
)
from tallystick.network.wire.ids import AccountId, NodeId, ParticipantId, PaymentId
from tallystick.network.wire.membership import MemberEntry, SpareEntry
from tallystick.network.wire.transactions import (
    ChangeMembers,
    Issue,
    OpenAccount,
    ReplaceKeys,
    Transaction,
    Transfer,
)
from tallystick.network.wire.transactions.codec import decode
from tallystick.node.core.effects import Answer
from tallystick.node.core.events import Wait
from tests.sim.crypto import TransactionSigner, VoteKeys, derive_spend_public_key
from tests.sim.first_level import build_network_name
from tests.sim.plan import BANKS, BUSY_FROM, EPOCH_MS, ROTATING_FROM, Plan

CAP_MINOR = 50_000
ROLLING_MINOR = 400_000
SUPPLY_CAP_MINOR = 5_000_000
UNKNOWN_KEY = 99
GOVERNOR = 1
"""The bank whose root account changes the validator set."""
RETRIES_MAX = 5

SCARCE_ASSETS = ("CHF", "GBP")
"""The additional assets from `BUSY_FROM` on. Only `busy_day` issues them, in small amounts."""

AMBIGUOUS_CHARACTERS = ("\U0001fae8", "\U0001fae9", "\u2ffc", "\u180e", "\u0560", "é")
"""Characters that only some Python releases consider printable. The last one is printable in all of
them.
"""


def build_genesis(plan: Plan, keys: VoteKeys) -> Genesis:
    """Return the genesis document of a small network with three banks and tight limits."""
    members = tuple(
        MemberEntry(
            NodeId(node),
            f"node-{node}",
            ParticipantId(node % BANKS),
            keys.public[node],
            bytes([node]) * 32,
        )
        for node in range(plan.members)
    )
    banks = tuple(
        ParticipantEntry(
            ParticipantId(bank),
            f"bank-{bank}",
            (derive_spend_public_key(bank),),
            1,
            bytes([bank]) * 16,
        )
        for bank in range(plan.bank_count)
    )
    codes = sorted(("EUR", "USD", *(SCARCE_ASSETS if plan.seed >= BUSY_FROM else ())))
    assets = tuple(AssetEntry(code, 2, ParticipantId(0), SUPPLY_CAP_MINOR) for code in codes)
    rules = tuple(
        RuleEntry(rule, 1, asset.code, tier, limit)
        for rule, limit in ((1, CAP_MINOR), (4, ROLLING_MINOR))
        for asset in assets
        for tier in range(4)
    )
    spares = tuple(
        SpareEntry(NodeId(change.ids[0]), ParticipantId(change.bank))
        for change in plan.changes
        if change.kind == "spare"
    )
    created_ms = EPOCH_MS - 1_000
    return Genesis(
        1,
        build_network_name(plan.seed, plan.genesis_level),
        0,
        plan.engine,
        created_ms,
        plan.parameters,
        members,
        banks,
        assets,
        rules,
        spares=spares,
    )


@dataclass(frozen=True, slots=True)
class Payer:
    account: AccountId
    bank: int
    key: int


class ClientEnvironment(Protocol):
    """The clients' interface to the simulated world."""

    def wall_clock_ms(self) -> int:
        """Return the reading of an accurate clock."""
        ...

    def submit(self, bodies: tuple[bytes, ...], wait: Wait, attempt: "Attempt") -> None: ...

    def after(self, delay_ms: int, attempt: "Attempt") -> None:
        """Schedule a retry of this attempt after `delay_ms`."""
        ...


@dataclass(slots=True)
class Attempt:
    """A group of transactions that a client submits until it gets a final response."""

    bodies: tuple[bytes, ...]
    wait: Wait
    tries: int = 0
    done: bool = False


class TransactionGenerator(Protocol):
    """A generator that adds its own transactions to the workload."""

    def make_transaction(self) -> bytes | None: ...

    def on_outcome(self, height: int, transaction: Transaction, outcome: Outcome, /) -> None: ...


@dataclass(slots=True)
class Workload:
    plan: Plan
    rng: Random
    purse: TransactionSigner
    fake_ledger: ClientEnvironment
    payers: list[Payer] = field(default_factory=list)
    sent: list[bytes] = field(default_factory=list)
    new_keys: dict[bytes, int] = field(default_factory=dict)
    """Maps the id of an `OpenAccount` or `ReplaceKeys` to the number of the account's new key."""
    waiting: "TransactionGenerator | None" = None
    """The generator of held payments and related transactions, if the run has them."""
    _count: int = 0

    def __post_init__(self) -> None:
        for bank in range(self.plan.bank_count):
            account = account_id(self.purse.chain, ParticipantId(bank), 0)
            self.payers.append(Payer(account, bank, bank))

    # -- the ledger's answers ----------------------------------------------------------------------

    def on_outcome(self, height: int, transaction: Transaction, outcome: Outcome) -> None:
        """Track newly opened accounts, which can now pay, and key replacements."""
        if self.waiting is not None:
            self.waiting.on_outcome(height, transaction, outcome)
        if outcome.status != Status.SETTLED:
            return
        if isinstance(transaction, OpenAccount):
            bank = self.find_payer(outcome.account).bank
            key = self.new_keys[transaction.id]
            self.payers.append(Payer(AccountId(outcome.opened), bank, key))
        elif isinstance(transaction, ReplaceKeys):
            holder = self.find_payer(transaction.holder)
            index = self.payers.index(holder)
            self.payers[index] = Payer(holder.account, holder.bank, self.new_keys[transaction.id])

    def find_payer(self, account: bytes) -> Payer:
        return next(payer for payer in self.payers if payer.account == account)

    def on_answers(self, attempt: Attempt, answers: tuple[Answer, ...]) -> None:
        should_retry = any(
            answer.reason is not None and answer.reason.retryable for answer in answers
        )
        attempt.done = not should_retry and all(answer.state != "pending" for answer in answers)

    # -- sending -----------------------------------------------------------------------------------

    def submit_batch(self) -> None:
        """Make one submission from one client."""
        bodies = tuple(
            self.make_transaction()
            for _ in range(self.rng.randint(1, self.plan.bodies_per_submission))
        )
        wait = self.rng.choice((Wait.RECEIVED, Wait.ACCEPTED, Wait.FINAL, Wait.FINAL))
        self.submit_attempt(Attempt(bodies, wait))

    def submit_attempt(self, attempt: Attempt) -> None:
        """Submit the attempt to a node, unless it is done or has no retries left."""
        if attempt.done or attempt.tries == RETRIES_MAX:
            return
        attempt.tries += 1
        self.fake_ledger.submit(attempt.bodies, attempt.wait, attempt)
        self.fake_ledger.after(self.plan.retry_ms, attempt)

    # -- transactions ------------------------------------------------------------------------------

    def make_transaction(self) -> bytes:
        """Return a new transaction, which may be invalid."""
        extra = None if self.waiting is None or self._count < 6 else self.waiting.make_transaction()
        if extra is not None:
            raw = extra
        elif len(self.payers) < 8 and self.rng.random() < 0.3:
            raw = self.open_account()
        elif self._count < 6 or self.rng.random() < 0.05:
            raw = self.make_issue()
        elif self.plan.seed >= ROTATING_FROM and self.rng.random() < 0.05:
            raw = self.replace_keys()
        elif self.plan.sets_clocks and self.rng.random() < 0.08:
            raw = self.make_unauthorized_change()
        elif self.rng.random() < self.plan.bad_share:
            raw = self.make_invalid_transaction()
        else:
            raw = self.pay()
        self.sent.append(raw)
        return raw

    def common_fields(self, payer: Payer, **changes: object) -> dict[str, object]:
        """Return the fields common to all transaction kinds, with a new id."""
        self._count += 1
        common: dict[str, object] = {
            "chain": self.purse.chain,
            "lane": 0,
            "account": payer.account,
            "id": PaymentId(self._count.to_bytes(32, "big")),
            "valid_until_ms": self.fake_ledger.wall_clock_ms()
            + self.rng.randint(*self.plan.validity_ms),
            "payload_root": bytes(32),
        }
        return common | changes

    def draft_transfer(self, payer: Payer, **changes: object) -> Transfer:
        creditor = self.rng.choice([other for other in self.payers if other != payer])
        extra_fields = {
            "creditor": creditor.account,
            "asset": "USD",
            "amount_minor": self.random_amount(),
        }
        return Transfer(**(self.common_fields(payer) | extra_fields | changes))  # type: ignore[arg-type]

    def random_amount(self) -> int:
        return self.rng.randint(1, 9_000)

    def pay(self) -> bytes:
        payer = self.rng.choice(self.payers)
        return self.purse.sign(self.draft_transfer(payer), payer.key)

    def make_issue(self) -> bytes:
        central_bank = self.payers[0]
        creditor = self.rng.choice(self.payers)
        extra_fields = {
            "creditor": creditor.account,
            "asset": self.rng.choice(("USD", "USD", "EUR")),
            "amount_minor": 40_000,
        }
        return self.purse.sign(
            Issue(**(self.common_fields(central_bank) | extra_fields)),  # type: ignore[arg-type]
            central_bank.key,
        )

    def open_account(self) -> bytes:
        bank = self.payers[self.rng.randrange(BANKS)]
        fields = self.common_fields(bank)
        key = 100 + self._count
        self.new_keys[bytes(fields["id"])] = key  # type: ignore[call-overload]
        extra_fields = {
            "keys": (derive_spend_public_key(key),),
            "threshold": 1,
            "tier": 1,
            "seed": bytes(16),
        }
        return self.purse.sign(OpenAccount(**(fields | extra_fields)), bank.key)  # type: ignore[arg-type]

    def replace_keys(self) -> bytes:
        """Return a key replacement for a customer, signed by the customer or their bank. Banks keep
        their keys, because their operators sign with them.
        """
        customers = self.payers[BANKS:]
        if not customers:
            return self.pay()
        holder = self.rng.choice(customers)
        signer = self.rng.choice((holder, self.payers[holder.bank]))
        fields = self.common_fields(signer)
        key = 100 + self._count
        self.new_keys[bytes(fields["id"])] = key  # type: ignore[call-overload]
        extra_fields = {
            "holder": holder.account,
            "keys": (derive_spend_public_key(key),),
            "threshold": 1,
        }
        return self.purse.sign(ReplaceKeys(**(fields | extra_fields)), signer.key)  # type: ignore[arg-type]

    def make_unauthorized_change(self) -> bytes:
        """Return an unauthorised request to add a validator with an unusual name, which all nodes
        must validate identically.
        """
        payer = self.rng.choice(
            [candidate for candidate in self.payers if candidate != self.payers[GOVERNOR]]
        )
        name = f"Bank {self.rng.choice(AMBIGUOUS_CHARACTERS)}"
        entry = MemberEntry(NodeId(99), name, ParticipantId(1), bytes(range(32)), bytes([99]) * 32)
        extra_fields = {"leaving": (), "joining": (entry,), "spares": ()}
        return self.purse.sign(
            ChangeMembers(**(self.common_fields(payer) | extra_fields)),  # type: ignore[arg-type]
            payer.key,
        )

    def make_invalid_transaction(self) -> bytes:
        """Return an invalid transaction: a client's mistake or an attempted theft."""
        payer, rng = self.rng.choice(self.payers), self.rng
        match rng.choice(
            (
                "unfunded",
                "over the cap",
                "again",
                "same id, other content",
                "foreign key",
                "same digest, other key",
                "expired",
                "too far",
                "other chain",
                "unknown account",
                "over the supply",
                "not the issuer",
                "bad signature",
                "garbage",
                "settle by passed",
            )
        ):
            case "unfunded":
                return self._sign_transfer(payer, asset="EUR", amount_minor=CAP_MINOR)
            case "over the cap":
                return self._sign_transfer(payer, amount_minor=CAP_MINOR + 1)
            case "again":
                return rng.choice(self.sent) if self.sent else self.pay()
            case "same id, other content":
                return self._make_reused_id(payer)
            case "foreign key":
                return self.purse.sign(self.draft_transfer(payer), UNKNOWN_KEY)
            case "same digest, other key":
                return self._sign_with_foreign_key(payer)
            case "expired":
                return self._sign_transfer(
                    payer, valid_until_ms=self.fake_ledger.wall_clock_ms() - 1_500
                )
            case "too far":
                far_ms = (
                    self.fake_ledger.wall_clock_ms() + self.plan.parameters.max_validity_ms + 700
                )
                return self._sign_transfer(payer, valid_until_ms=far_ms)
            case "other chain":
                return self._sign_transfer(payer, chain=self.purse.chain ^ 1)
            case "unknown account":
                return self._sign_transfer(payer, account=AccountId(b"\xee" * 20))
            case "over the supply":
                return self._make_excess_issue()
            case "not the issuer":
                extra_fields = {"creditor": payer.account, "asset": "USD", "amount_minor": 5}
                return self.purse.sign(
                    Issue(**(self.common_fields(self.payers[1]) | extra_fields)),  # type: ignore[arg-type]
                    1,
                )
            case "bad signature":
                raw = self.pay()
                return raw[:-1] + bytes([raw[-1] ^ 1])
            case "settle by passed":
                return self._sign_transfer(
                    payer, settle_by_ms=self.fake_ledger.wall_clock_ms() - 900
                )
            case _:
                return rng.randbytes(rng.randrange(1, 90))

    def _sign_transfer(self, payer: Payer, **changes: object) -> bytes:
        return self.purse.sign(self.draft_transfer(payer, **changes), payer.key)

    def _make_reused_id(self, payer: Payer) -> bytes:
        first = self._sign_transfer(payer)
        self.sent.append(first)
        conflicting = replace(
            decode(first),
            valid_until_ms=self.fake_ledger.wall_clock_ms() + self.plan.validity_ms[1],
            witnesses=(),
        )
        return self.purse.sign(conflicting, payer.key)

    def _sign_with_foreign_key(self, payer: Payer) -> bytes:
        """Return another account's transaction, signed again with a stranger's key."""
        original = self._sign_transfer(payer)
        if self.rng.random() < 0.5:
            self.sent.append(original)  # the owner also sends it later
        return self.purse.sign(replace(decode(original), witnesses=()), UNKNOWN_KEY)

    def _make_excess_issue(self) -> bytes:
        central_bank = self.payers[0]
        extra_fields = {
            "creditor": central_bank.account,
            "asset": "EUR",
            "amount_minor": SUPPLY_CAP_MINOR,
        }
        return self.purse.sign(
            Issue(**(self.common_fields(central_bank) | extra_fields)),  # type: ignore[arg-type]
            central_bank.key,
        )
