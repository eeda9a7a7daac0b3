"""The possible outcomes of a transaction. Each final one carries the evidence that was verified.

`Settled`, `Rejected` and `Expired` are final. `Received`, `Accepted`, `Pending` and `Interim` say how far it got; none of them is a
promise to pay. Not here: how the evidence is checked (`wallet.verification.response_checks`).
"""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Final, TypeAlias, TypeGuard, TypeVar

from tallystick.network.proofs import aml_findings as findings
from tallystick.network.proofs.hex_repr import readable
from tallystick.network.proofs.non_inclusion import Absence
from tallystick.network.proofs.outcome_checks import moved_in
from tallystick.network.proofs.payment_details import Payment, PaymentFields, payment_of
from tallystick.network.proofs.receipts import Receipt
from tallystick.network.wire.ids import AccountId
from tallystick.network.wire.reason_codes import RejectReason, reason_of
from tallystick.wallet import transaction_ref as reference

T = TypeVar("T")

Reference: TypeAlias = reference.Reference

DECISIONS = findings.DECISIONS

USED_UP: Final = "its id is used up, so pay again under a new one"
"""What helps about a payment that did not settle under an id."""


@dataclass(frozen=True, slots=True)
class RuleFinding:
    """What one AML rule saw and decided. Amounts in minor units of the payment's asset."""

    rule: str
    """"R01" … "R30"."""
    version: int
    decision: str
    observed_minor: int
    threshold_minor: int
    headroom_minor: int
    """What may still leave the account under this rule."""


class Told:
    """Base of all outcomes. `if outcome:` asks whether it has settled: true for `Settled` alone."""

    __slots__ = ()

    def __bool__(self) -> bool:
        return False


class Proven(Told, PaymentFields):
    """Base of outcomes with evidence: the payment's fields and the block, read from the evidence.

    Two are equal if they say the same of the same transaction, whatever proves it: one node shows the block's own certificate, and one
    that has caught up shows that of a later block.
    """

    __slots__ = ()

    reference: Reference
    receipt: Receipt | None
    findings: tuple[RuleFinding, ...]
    exponents: Mapping[str, int] | None

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Proven):
            return NotImplemented
        return self._said == other._said

    def __hash__(self) -> int:
        return hash(self.reference)

    @property
    def _said(self) -> tuple[object, ...]:
        """What it says, without what proves it. The ledger's outcome holds the block, the reason and the account that was opened."""
        recorded = None if self.receipt is None else self.receipt.outcome
        return type(self), self.reference, recorded, self.findings

    @property
    def payment(self) -> Payment | None:
        """Who pays how much to whom, read from the signed bytes; None for a transaction that moves no money, or without a proof."""
        if self.exponents is None or not self._signed:
            return None
        moved_minor = None if self.receipt is None else moved_in(self.receipt.outcome)
        return payment_of(self._signed, self.exponents, moved_minor)

    @property
    def height(self) -> int | None:
        """The number of the receipt's block; None without a receipt."""
        return None if self.receipt is None else self.receipt.outcome.height

    @property
    def _signed(self) -> bytes:
        return b"" if self.receipt is None else self.receipt.transaction

    def _line(self, said: str, about: str = "") -> str:
        """The outcome in one line, for people."""
        about = about or str(self.payment or f"account {self.reference.account.hex()}")
        block = "" if self.height is None else f", block {self.height}"
        return f"{said}: {about}, id {self.reference.id.hex()}{block}"


@dataclass(frozen=True, slots=True, eq=False)
class Settled(Proven):
    """Executed as signed. The receipt has been verified against the genesis document."""

    reference: Reference
    receipt: Receipt
    findings: tuple[RuleFinding, ...] = ()
    opened: AccountId | None = None
    """The account that an OpenAccount was given."""
    exponents: Mapping[str, int] | None = field(default=None, repr=False)
    """Decimal places by asset code. Without them the outcome names no payment."""
    settled_before: bool = False
    """It was settled before this call, which paid nothing: "already paid, in block `height`"."""
    request_id: str = field(default="", repr=False)
    """Under which the nodes' logs tell of the call that returned this."""

    __repr__ = readable

    def __bool__(self) -> bool:
        return True

    def __str__(self) -> str:
        opened = "" if self.opened is None else f"opened account {self.opened.hex()}"
        return self._line("already settled" if self.settled_before else "settled", opened)


@dataclass(frozen=True, slots=True, eq=False)
class Rejected(Proven):
    """Ordered, and rejected by the ledger for `reason`. No money moved, and the id is used up. The receipt has been verified."""

    reference: Reference
    receipt: Receipt
    reason: RejectReason
    findings: tuple[RuleFinding, ...] = ()
    exponents: Mapping[str, int] | None = field(default=None, repr=False)
    request_id: str = field(default="", repr=False)
    rejected_before: bool = False
    """It was rejected before this call, which sent nothing that could be paid: the reason is that of then. Pay again under a new id."""

    __repr__ = readable

    def __str__(self) -> str:
        if not self.rejected_before:
            return self._line(f"rejected ({self.reason.code})")
        return f"{self._line(f'already rejected ({self.reason.code})')}; {USED_UP}"


@dataclass(frozen=True, slots=True)
class DeadlineEvidence:
    """Why a transaction without a receipt can never settle."""

    certified_time_ms: int
    """Time of a certified block, later than `valid_until_ms`: no block after it may order the transaction."""
    height: int
    nodes: tuple[str, ...]
    """At least f+1 nodes that held that block and had no such transaction: one of them at least is honest."""


@dataclass(frozen=True, slots=True, eq=False)
class Expired(Proven):
    """Not settled, and never will be: a receipt says so, or the deadline passed before it was ordered.

    In the second case `absence` proves it to anybody; `evidence` is the word of f+1 nodes, until there is that proof.
    """

    reference: Reference
    receipt: Receipt | None
    evidence: DeadlineEvidence | None
    findings: tuple[RuleFinding, ...] = ()
    absence: Absence | None = None
    """Verified: it was never ordered and never can be."""
    exponents: Mapping[str, int] | None = field(default=None, repr=False)
    request_id: str = field(default="", repr=False)
    expired_before: bool = False
    """A receipt from before this call says so, and the id is used up: pay again under a new id."""

    __repr__ = readable

    def __str__(self) -> str:
        if not self.expired_before:
            return self._line(f"expired ({self.reason.code})")
        return f"{self._line(f'already expired ({self.reason.code})')}; {USED_UP}"

    @property
    def _signed(self) -> bytes:
        proof = self.receipt or self.absence
        return b"" if proof is None else proof.transaction

    @property
    def reason(self) -> RejectReason:
        """Which deadline passed: PAST_DEADLINE (to be ordered), or the one that the receipt names."""
        said = None if self.receipt is None else reason_of(self.receipt.outcome.reason)
        return said or RejectReason.PAST_DEADLINE


@dataclass(frozen=True, slots=True)
class Received(Told):
    """One node says that its disk holds the transaction."""

    reference: Reference
    node: str
    request_id: str = field(default="", repr=False, compare=False)


@dataclass(frozen=True, slots=True)
class Accepted(Told):
    """f+1 members signed that they hold a durable copy; the signatures have been verified."""

    reference: Reference
    holders: tuple[int, ...] = ()
    """The member ids."""
    request_id: str = field(default="", repr=False, compare=False)


@dataclass(frozen=True, slots=True)
class Pending(Told):
    """Not final yet. `state` is one node's word. Ask again with `resolve`."""

    reference: Reference
    state: str
    """"received" or "accepted", by the node's word alone."""
    request_id: str = field(default="", repr=False, compare=False)


@dataclass(frozen=True, slots=True, eq=False)
class Interim(Proven):
    """Ordered, and it waits: for money ("queued") or for a decision about a rule ("held"). The receipt has been verified; it is true
    as of its height and says nothing of how the payment ends. Ask again with `resolve`."""

    reference: Reference
    receipt: Receipt
    state: str
    reason: RejectReason
    """What it waits for."""
    findings: tuple[RuleFinding, ...] = ()
    exponents: Mapping[str, int] | None = field(default=None, repr=False)
    request_id: str = field(default="", repr=False)

    __repr__ = readable

    def __str__(self) -> str:
        return self._line(f"{self.state} ({self.reason.code})")

    @property
    def sentence(self) -> str:
        height = self.receipt.outcome.height
        return f"as of height {height} it is {self.state} ({self.reason.code})"


FinalOutcome: TypeAlias = Settled | Rejected | Expired
ReceiptOutcome: TypeAlias = FinalOutcome | Interim
"""The outcomes that have a receipt."""
Outcome: TypeAlias = Settled | Rejected | Expired | Received | Accepted | Pending | Interim


def is_final(outcome: Outcome) -> TypeGuard[FinalOutcome]:
    """True if the outcome is never superseded."""
    return isinstance(outcome, Settled | Rejected | Expired)


def before(outcome: T) -> T:
    """The same outcome, marked as an earlier one: `settled_before`, `rejected_before` or `expired_before`."""
    match outcome:
        case Settled():
            return replace(outcome, settled_before=True)
        case Rejected():
            return replace(outcome, rejected_before=True)
        case Expired() if outcome.receipt is not None:
            return replace(outcome, expired_before=True)
    return outcome


def headroom_minor(outcome: Outcome) -> int | None:
    """The smallest headroom that the rules left, in minor units; None if no rule spoke."""
    if isinstance(outcome, Received | Accepted | Pending):
        return None
    return min((finding.headroom_minor for finding in outcome.findings), default=None)
