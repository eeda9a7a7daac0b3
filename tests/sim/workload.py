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
from tests.sim.crypto import Purse, VoteKeys, spend_public
from tests.sim.plan import BANKS, BUSY_FROM, EPOCH_MS, ROTATING_FROM, Plan

CAP_MINOR = 50_000
ROLLING_MINOR = 400_000
SUPPLY_CAP_MINOR = 5_000_000
STRANGER = 99
GOVERNOR = 1
"""The bank whose root account changes the validator set."""
RETRIES_MAX = 5

SCARCE_ASSETS = ("CHF", "GBP")
"""The additional assets from `BUSY_FROM` on. Only `busy_day` issues them, in small amounts."""

KNOWN_TO_SOME = ("\U0001fae8", "\U0001fae9", "\u2ffc", "\u180e", "\u0560", "é")
"""Characters that only some Python releases consider printable. The last one is printable in all of
them.
"""


def genesis_of(plan: Plan, keys: VoteKeys) -> Genesis:
    """Return the genesis document of a small network with three banks and tight limits."""
    members = tuple(
        MemberEntry(NodeId(node), f"node-{node}", ParticipantId(node % BANKS), keys.public[node], bytes([node]) * 32)
        for node in range(plan.members)
    )  # fmt: skip
    banks = tuple(
        ParticipantEntry(ParticipantId(bank), f"bank-{bank}", (spend_public(bank),), 1, bytes([bank]) * 16)
        for bank in range(BANKS)
    )  # fmt: skip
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
    return Genesis(1, f"sim {plan.seed}", 0, plan.engine, created_ms, plan.parameters, members, banks, assets, rules, spares=spares)  # fmt: skip


@dataclass(frozen=True, slots=True)
class Payer:
    account: AccountId
    bank: int
    key: int


class Town(Protocol):
    """The clients' interface to the simulated world."""

    def shown_ms(self) -> int:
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


class MakesMore(Protocol):
    """A generator that adds its own transactions to the workload."""

    def make(self) -> bytes | None: ...

    def on_outcome(self, height: int, transaction: Transaction, outcome: Outcome, /) -> None: ...


@dataclass(slots=True)
class Workload:
    plan: Plan
    draw: Random
    purse: Purse
    town: Town
    payers: list[Payer] = field(default_factory=list)
    sent: list[bytes] = field(default_factory=list)
    new_keys: dict[bytes, int] = field(default_factory=dict)
    """Maps the id of an `OpenAccount` or `ReplaceKeys` to the number of the account's new key."""
    waiting: "MakesMore | None" = None
    """The generator of held payments and related transactions, at protocol level 3."""
    _count: int = 0

    def __post_init__(self) -> None:
        for bank in range(BANKS):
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
            bank = self.account_of(outcome.account).bank
            key = self.new_keys[transaction.id]
            self.payers.append(Payer(AccountId(outcome.opened), bank, key))
        elif isinstance(transaction, ReplaceKeys):
            holder = self.account_of(transaction.holder)
            at = self.payers.index(holder)
            self.payers[at] = Payer(holder.account, holder.bank, self.new_keys[transaction.id])

    def account_of(self, account: bytes) -> Payer:
        return next(payer for payer in self.payers if payer.account == account)

    def told(self, attempt: Attempt, answers: tuple[Answer, ...]) -> None:
        retry = any(answer.reason is not None and answer.reason.retryable for answer in answers)
        attempt.done = not retry and all(answer.state != "pending" for answer in answers)

    # -- sending -----------------------------------------------------------------------------------

    def send_some(self) -> None:
        """Make one submission from one client."""
        bodies = tuple(self.make() for _ in range(self.draw.randint(1, self.plan.bodies_per_submission)))  # fmt: skip
        wait = self.draw.choice((Wait.RECEIVED, Wait.ACCEPTED, Wait.FINAL, Wait.FINAL))
        self.try_(Attempt(bodies, wait))

    def try_(self, attempt: Attempt) -> None:
        """Submit the attempt to a node, unless it is done or has no retries left."""
        if attempt.done or attempt.tries == RETRIES_MAX:
            return
        attempt.tries += 1
        self.town.submit(attempt.bodies, attempt.wait, attempt)
        self.town.after(self.plan.retry_ms, attempt)

    # -- transactions ------------------------------------------------------------------------------

    def make(self) -> bytes:
        """Return a new transaction, which may be invalid."""
        more = None if self.waiting is None or self._count < 6 else self.waiting.make()
        if more is not None:
            raw = more
        elif len(self.payers) < 8 and self.draw.random() < 0.3:
            raw = self.open_account()
        elif self._count < 6 or self.draw.random() < 0.05:
            raw = self.issue()
        elif self.plan.seed >= ROTATING_FROM and self.draw.random() < 0.05:
            raw = self.replace_keys()
        elif self.plan.sets_clocks and self.draw.random() < 0.08:
            raw = self.name_a_member()
        elif self.draw.random() < self.plan.bad_share:
            raw = self.wrong()
        else:
            raw = self.pay()
        self.sent.append(raw)
        return raw

    def fields(self, payer: Payer, **changes: object) -> dict[str, object]:
        """Return the fields common to all transaction kinds, with a new id."""
        self._count += 1
        common: dict[str, object] = {
            "chain": self.purse.chain,
            "lane": 0,
            "account": payer.account,
            "id": PaymentId(self._count.to_bytes(32, "big")),
            "valid_until_ms": self.town.shown_ms() + self.draw.randint(*self.plan.validity_ms),
            "payload_root": bytes(32),
        }
        return common | changes

    def draft(self, payer: Payer, **changes: object) -> Transfer:
        creditor = self.draw.choice([other for other in self.payers if other != payer])
        mine = {"creditor": creditor.account, "asset": "USD", "amount_minor": self.amount()}
        return Transfer(**(self.fields(payer) | mine | changes))  # type: ignore[arg-type]

    def amount(self) -> int:
        return self.draw.randint(1, 9_000)

    def pay(self) -> bytes:
        payer = self.draw.choice(self.payers)
        return self.purse.sign(self.draft(payer), payer.key)

    def issue(self) -> bytes:
        central = self.payers[0]
        creditor = self.draw.choice(self.payers)
        mine = {"creditor": creditor.account, "asset": self.draw.choice(("USD", "USD", "EUR")), "amount_minor": 40_000}  # fmt: skip
        return self.purse.sign(Issue(**(self.fields(central) | mine)), central.key)  # type: ignore[arg-type]

    def open_account(self) -> bytes:
        bank = self.payers[self.draw.randrange(BANKS)]
        fields = self.fields(bank)
        key = 100 + self._count
        self.new_keys[bytes(fields["id"])] = key  # type: ignore[call-overload]
        mine = {"keys": (spend_public(key),), "threshold": 1, "tier": 1, "seed": bytes(16)}
        return self.purse.sign(OpenAccount(**(fields | mine)), bank.key)  # type: ignore[arg-type]

    def replace_keys(self) -> bytes:
        """Return a key replacement for a customer, signed by the customer or their bank. Banks keep
        their keys, because their operators sign with them.
        """
        customers = self.payers[BANKS:]
        if not customers:
            return self.pay()
        holder = self.draw.choice(customers)
        signer = self.draw.choice((holder, self.payers[holder.bank]))
        fields = self.fields(signer)
        key = 100 + self._count
        self.new_keys[bytes(fields["id"])] = key  # type: ignore[call-overload]
        mine = {"holder": holder.account, "keys": (spend_public(key),), "threshold": 1}
        return self.purse.sign(ReplaceKeys(**(fields | mine)), signer.key)  # type: ignore[arg-type]

    def name_a_member(self) -> bytes:
        """Return an unauthorised request to add a validator with an unusual name, which all nodes
        must validate identically.
        """
        payer = self.draw.choice([each for each in self.payers if each != self.payers[GOVERNOR]])
        name = f"Bank {self.draw.choice(KNOWN_TO_SOME)}"
        entry = MemberEntry(NodeId(99), name, ParticipantId(1), bytes(range(32)), bytes([99]) * 32)
        mine = {"leaving": (), "joining": (entry,), "spares": ()}
        return self.purse.sign(ChangeMembers(**(self.fields(payer) | mine)), payer.key)  # type: ignore[arg-type]

    def wrong(self) -> bytes:
        """Return an invalid transaction: a client's mistake or an attempted theft."""
        payer, draw = self.draw.choice(self.payers), self.draw
        match draw.choice(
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
                return self._signed(payer, asset="EUR", amount_minor=CAP_MINOR)
            case "over the cap":
                return self._signed(payer, amount_minor=CAP_MINOR + 1)
            case "again":
                return draw.choice(self.sent) if self.sent else self.pay()
            case "same id, other content":
                return self._same_id(payer)
            case "foreign key":
                return self.purse.sign(self.draft(payer), STRANGER)
            case "same digest, other key":
                return self._resigned(payer)
            case "expired":
                return self._signed(payer, valid_until_ms=self.town.shown_ms() - 1_500)
            case "too far":
                far_ms = self.town.shown_ms() + self.plan.parameters.max_validity_ms + 700
                return self._signed(payer, valid_until_ms=far_ms)
            case "other chain":
                return self._signed(payer, chain=self.purse.chain ^ 1)
            case "unknown account":
                return self._signed(payer, account=AccountId(b"\xee" * 20))
            case "over the supply":
                return self._issue_too_much()
            case "not the issuer":
                mine = {"creditor": payer.account, "asset": "USD", "amount_minor": 5}
                return self.purse.sign(Issue(**(self.fields(self.payers[1]) | mine)), 1)  # type: ignore[arg-type]
            case "bad signature":
                raw = self.pay()
                return raw[:-1] + bytes([raw[-1] ^ 1])
            case "settle by passed":
                return self._signed(payer, settle_by_ms=self.town.shown_ms() - 900)
            case _:
                return draw.randbytes(draw.randrange(1, 90))

    def _signed(self, payer: Payer, **changes: object) -> bytes:
        return self.purse.sign(self.draft(payer, **changes), payer.key)

    def _same_id(self, payer: Payer) -> bytes:
        first = self._signed(payer)
        self.sent.append(first)
        again = replace(decode(first), valid_until_ms=self.town.shown_ms() + self.plan.validity_ms[1], witnesses=())  # fmt: skip
        return self.purse.sign(again, payer.key)

    def _resigned(self, payer: Payer) -> bytes:
        """Return another account's transaction, signed again with a stranger's key."""
        first = self._signed(payer)
        if self.draw.random() < 0.5:
            self.sent.append(first)  # the owner also sends it later
        return self.purse.sign(replace(decode(first), witnesses=()), STRANGER)

    def _issue_too_much(self) -> bytes:
        central = self.payers[0]
        mine = {"creditor": central.account, "asset": "EUR", "amount_minor": SUPPLY_CAP_MINOR}
        return self.purse.sign(Issue(**(self.fields(central) | mine)), central.key)  # type: ignore[arg-type]
