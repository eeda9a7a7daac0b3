"""Transaction outcome types. Each final outcome carries the evidence that was verified.

`Settled`, `Rejected` and `Expired` are final. `Received`, `Accepted`, `Pending` and `Interim`
report progress and do not guarantee payment. `wallet.verification.response_checks` verifies the
evidence.

Every outcome has `paid` and `reserved`. Where the answer is always no, its type is
`Literal[False]`, which lets a type checker narrow an `Outcome` in an `if`.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Final, Literal, TypeAlias, TypeGuard, TypeVar

from tallystick.network.proofs import aml_findings as findings
from tallystick.network.proofs.hex_repr import format_repr
from tallystick.network.proofs.non_inclusion import NonInclusionProof
from tallystick.network.proofs.outcome_checks import moved_amount
from tallystick.network.proofs.payment_details import (
    ACTION_RESULTS,
    Action,
    Payment,
    PaymentFields,
    decode_legs_by_side,
    decode_payment,
    decode_pending_action,
    extract_legs,
)
from tallystick.network.proofs.payment_events import decode_payment_event
from tallystick.network.proofs.receipts import Receipt
from tallystick.network.wire.ids import AccountId
from tallystick.network.wire.reason_codes import RejectReason, reason_from_number
from tallystick.network.wire.transactions import Instruction, Transaction
from tallystick.network.wire.transactions.codec import decode, unknown_kind_number
from tallystick.wallet import transaction_ref as reference
from tallystick.wallet.core.advice import STILL_QUEUED, get_advice

T = TypeVar("T")

Reference: TypeAlias = reference.Reference

DECISIONS = findings.DECISIONS

USED_UP: Final = "its id cannot be reused, so retry with a new one"
"""Advice appended to the description of an earlier failed payment that consumed its id."""


@dataclass(frozen=True, slots=True)
class RuleFinding:
    """The result of one AML rule for one payment. Amounts are in minor units of the payment's
    asset.

    Attributes:
        version: The version of the rule that was applied.
        decision: The rule's decision, such as "ALLOW" or "HOLD".
        observed_minor: The amount that the rule compared with its limit.
        threshold_minor: The limit.
    """

    rule: str
    """The rule's id, such as "R04". Limit rows can share an id; see `label`."""
    version: int
    decision: str
    observed_minor: int
    threshold_minor: int
    headroom_minor: int
    """The amount that the account can still send under this rule."""
    label: str = field(default="", compare=False, repr=False)
    """A name that is unique within the receipt, such as "R151/24h"."""


class Told:
    """Base class of all outcomes. Only `Settled` is truthy, so `if outcome:` tests whether the
    transaction succeeded. Use `paid` to test whether money was paid.
    """

    __slots__ = ()

    @property
    def was_queued(self) -> bool:
        """Whether the payment is in its bank's queue, or was queued before this outcome."""
        return False

    @property
    def advice(self) -> str:
        """What to do if the transaction did not settle. The advice may be empty."""
        return ""

    @property
    def action(self) -> Action | None:
        """What the transaction does to a pending payment: "capture", "void", "release", "deny" or
        "cancel". None for other transactions, and for an outcome without a proof.
        """
        return None


class _NotSettled(Told):
    """The answers of every outcome other than `Settled`."""

    __slots__ = ()

    def __bool__(self) -> Literal[False]:
        return False

    @property
    def paid(self) -> Literal[False]:
        """Always False. If the outcome is not final, the payment may still settle."""
        return False


class _NotInterim(Told):
    """The answers of every outcome other than `Interim`."""

    __slots__ = ()

    @property
    def reserved(self) -> Literal[False]:
        """False, because this outcome does not prove that funds are reserved."""
        return False

    @property
    def is_authorized(self) -> Literal[False]:
        """False, because this outcome is not an authorization that awaits capture."""
        return False

    @property
    def is_queued(self) -> Literal[False]:
        """False, because this outcome is not a payment in its bank's queue."""
        return False


class Proven(Told, PaymentFields):
    """Base class of outcomes backed by evidence, from which the payment details and block height
    are read.

    Two outcomes are equal if they state the same result for the same transaction, even if their
    proofs differ. One node may return the block's own certificate, while a node that has caught up
    returns that of a later block.

    Attributes:
        reference: The transaction's identifiers.
        receipt: The verified receipt, if there is one.
        findings: The results of the AML rules.
        exponents: Decimal places by asset code. If they are missing, `payment` is None.
    """

    __slots__ = ()

    reference: Reference
    receipt: Receipt | None
    findings: tuple[RuleFinding, ...]
    exponents: Mapping[str, int] | None

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Proven):
            return NotImplemented
        return self._comparison_key == other._comparison_key

    def __hash__(self) -> int:
        return hash(self.reference)

    @property
    def _comparison_key(self) -> tuple[object, ...]:
        """The values that are compared to decide whether two outcomes are equal. The proof is
        excluded.

        They include the outcome that the ledger recorded, with its block, its reason and any opened
        account.
        """
        recorded = None if self.receipt is None else self.receipt.outcome
        return type(self), self.reference, recorded, self.findings

    @property
    def payment(self) -> Payment | None:
        """The payer, payee and amount, decoded from the signed transaction. None if the transaction
        moves no money or has several `legs`, or if there is no proof.
        """
        if self.exponents is None or not self._signed:
            return None
        moved_minor = None if self.receipt is None else moved_amount(self.receipt.outcome)
        return decode_payment(self._signed, self.exponents, moved_minor)

    @property
    def legs(self) -> tuple[Payment, ...]:
        """Every leg of the payment: one for a plain payment, and several for a split or a deal.
        The funds have moved only if the outcome is `Settled`.
        """
        signed = self._transaction
        if self.exponents is None or signed is None:
            return ()
        moved_minor = None if self.receipt is None else moved_amount(self.receipt.outcome)
        return extract_legs(signed, self.exponents, moved_minor)

    @property
    def was_queued(self) -> bool:
        """Whether the payment is in its bank's queue, or was queued before this outcome."""
        signed = self._transaction
        if self.receipt is None or signed is None:
            return False
        return decode_payment_event(signed, self.receipt.outcome).was_queued

    @property
    def advice(self) -> str:
        """What to do if the transaction did not settle. The advice may be empty."""
        if isinstance(self, Interim) and self.is_queued:
            return STILL_QUEUED
        reason = getattr(self, "reason", None)
        return "" if reason is None else get_advice(reason, self._transaction)

    @property
    def action(self) -> Action | None:
        """What the transaction does to a pending payment: "capture", "void", "release", "deny" or
        "cancel". None for other transactions.
        """
        return decode_pending_action(self._signed)

    @property
    def _transaction(self) -> Transaction | None:
        raw = self._signed
        return decode(raw) if raw and unknown_kind_number(raw) is None else None

    @property
    def height(self) -> int | None:
        """Height of the receipt's block, or None if there is no receipt."""
        return None if self.receipt is None else self.receipt.outcome.height

    @property
    def _signed(self) -> bytes:
        return b"" if self.receipt is None else self.receipt.transaction

    def _format_line(self, result: str, subject: str = "") -> str:
        subject = (
            subject or "; ".join(map(str, self.legs)) or f"account {self.reference.account.hex()}"
        )
        block = "" if self.height is None else f", block {self.height}"
        return f"{result}: {subject}, id {self.reference.id.hex()}{block}"


@dataclass(frozen=True, slots=True, eq=False)
class Settled(Proven, _NotInterim):
    """Final outcome: the transaction was executed as signed.

    The transaction need not be a payment. Voiding an authorization or opening an account also
    returns `Settled`, but with `paid` set to False.

    Attributes:
        reference: The transaction's identifiers.
        receipt: The receipt, verified against the genesis document.
        findings: The results of the AML rules.
    """

    reference: Reference
    receipt: Receipt
    findings: tuple[RuleFinding, ...] = ()
    opened: AccountId | None = None
    """The id of the new account, if the transaction was an `OpenAccount`."""
    exponents: Mapping[str, int] | None = field(default=None, repr=False)
    """Decimal places by asset code. If they are missing, `payment` is None."""
    settled_before: bool = False
    """True if the transaction had settled before this call, so that this call paid nothing."""
    request_id: str = field(default="", repr=False)
    """Id of the call that returned this outcome, as it appears in the nodes' logs."""
    stands_for_payment: bool = field(default=False, repr=False)
    """True if `Wallet.capture` returned the capture's receipt because the payment's receipt was
    unavailable.
    """

    __repr__ = format_repr

    def __bool__(self) -> Literal[True]:
        return True

    @property
    def paid(self) -> bool:
        """Whether a payee received money. If `settled_before` is set, an earlier call paid."""
        return self.stands_for_payment or bool(decode_legs_by_side(self._signed, {})[0])

    def __str__(self) -> str:
        opened = "" if self.opened is None else f"opened account {self.opened.hex()}"
        result = ACTION_RESULTS[action] if (action := self.action) else "settled"
        if self.settled_before:
            result = f"{result} earlier" if action else "already settled"
        return self._format_line(result, opened)


@dataclass(frozen=True, slots=True, eq=False)
class Rejected(Proven, _NotSettled, _NotInterim):
    """Final outcome: the transaction is in a block, but the ledger rejected it.

    No money moved, and the transaction's id cannot be reused.

    Attributes:
        reference: The transaction's identifiers.
        receipt: The verified receipt.
        reason: Why the ledger rejected the transaction.
        findings: The results of the AML rules.
        request_id: Id of the call that returned this outcome, as it appears in the nodes' logs.
    """

    reference: Reference
    receipt: Receipt
    reason: RejectReason
    findings: tuple[RuleFinding, ...] = ()
    exponents: Mapping[str, int] | None = field(default=None, repr=False)
    request_id: str = field(default="", repr=False)
    rejected_before: bool = False
    """True if this is the rejection of an earlier attempt, with the original reason. This call
    cannot result in a payment; retry with a new id.
    """

    __repr__ = format_repr

    def __str__(self) -> str:
        if not self.rejected_before:
            return self._format_line(f"rejected ({self.reason.code})")
        return f"{self._format_line(f'already rejected ({self.reason.code})')}; {USED_UP}"


@dataclass(frozen=True, slots=True)
class DeadlineEvidence:
    """Evidence that a transaction without a receipt can never settle.

    Attributes:
        height: Height of the certified block.
    """

    certified_time_ms: int
    """Time of a certified block that is later than `valid_until_ms`. No later block can include the
    transaction.
    """
    height: int
    nodes: tuple[str, ...]
    """At least f+1 nodes that had that block and no record of the transaction. At least one of them
    is honest.
    """


@dataclass(frozen=True, slots=True, eq=False)
class Expired(Proven, _NotSettled, _NotInterim):
    """Final outcome: the transaction did not settle before its deadline and never will.

    Attributes:
        reference: The transaction's identifiers.
        receipt: The verified receipt, or None if the deadline passed before the transaction was
            included in a block.
        evidence: Reports from f+1 nodes, at least one of which is honest, that the transaction is
            not in any block. The nodes' reports are the only evidence of expiry until the
            non-inclusion proof (`absence`) is available.
        findings: The results of the AML rules.
        request_id: Id of the call that returned this outcome, as it appears in the nodes' logs.
    """

    reference: Reference
    receipt: Receipt | None
    evidence: DeadlineEvidence | None
    findings: tuple[RuleFinding, ...] = ()
    absence: NonInclusionProof | None = None
    """The verified non-inclusion proof, which shows any third party that the transaction was not
    and cannot be included in a block.
    """
    exponents: Mapping[str, int] | None = field(default=None, repr=False)
    request_id: str = field(default="", repr=False)
    expired_before: bool = False
    """True if the receipt belongs to an earlier attempt, which consumed the id. Retry with a new
    id.
    """

    __repr__ = format_repr

    def __str__(self) -> str:
        if not self.expired_before:
            return self._format_line(f"expired ({self.reason.code})")
        return f"{self._format_line(f'already expired ({self.reason.code})')}; {USED_UP}"

    @property
    def _signed(self) -> bytes:
        proof = self.receipt or self.absence
        return b"" if proof is None else proof.transaction

    @property
    def reason(self) -> RejectReason:
        """Which deadline passed: the reason in the receipt, or PAST_DEADLINE if the transaction was
        never included in a block.
        """
        recorded = None if self.receipt is None else reason_from_number(self.receipt.outcome.reason)
        return recorded or RejectReason.PAST_DEADLINE


@dataclass(frozen=True, slots=True)
class Received(_NotSettled, _NotInterim):
    """Non-final outcome: one node reports that it has stored the transaction durably.

    Attributes:
        reference: The transaction's identifiers.
        node: The name of the node that stored the transaction.
        request_id: Id of the call that returned this outcome, as it appears in the nodes' logs.
    """

    reference: Reference
    node: str
    request_id: str = field(default="", repr=False, compare=False)


@dataclass(frozen=True, slots=True)
class Accepted(_NotSettled, _NotInterim):
    """Non-final outcome: f+1 validators, at least one of which is honest, have confirmed that they
    stored the transaction durably. The signatures have been verified.

    Attributes:
        reference: The transaction's identifiers.
        request_id: Id of the call that returned this outcome, as it appears in the nodes' logs.
    """

    reference: Reference
    holders: tuple[int, ...] = ()
    """Ids of the validators that signed."""
    request_id: str = field(default="", repr=False, compare=False)


@dataclass(frozen=True, slots=True)
class Pending(_NotSettled, _NotInterim):
    """Non-final outcome: one node reports that the transaction is in progress. Query again with
    `fetch_outcome`.

    Attributes:
        reference: The transaction's identifiers.
        request_id: Id of the call that returned this outcome, as it appears in the nodes' logs.
    """

    reference: Reference
    state: str
    """Either "received" or "accepted", as reported by the node and not verified."""
    request_id: str = field(default="", repr=False, compare=False)


@dataclass(frozen=True, slots=True, eq=False)
class Interim(Proven, _NotSettled):
    """Non-final outcome: the payment is in a block and is waiting for funds, for manual review, for
    its capture or for the other side of a deal. Query again with `fetch_outcome`.

    Attributes:
        reference: The transaction's identifiers.
        receipt: The verified receipt. The receipt shows the payment's state as of one block, not
            its final outcome.
        state: "queued" while waiting for funds, or "held" while its funds are reserved.
        findings: The results of the AML rules.
        request_id: Id of the call that returned this outcome, as it appears in the nodes' logs.
    """

    reference: Reference
    receipt: Receipt
    state: str
    reason: RejectReason
    """Why the payment is waiting."""
    findings: tuple[RuleFinding, ...] = ()
    exponents: Mapping[str, int] | None = field(default=None, repr=False)
    request_id: str = field(default="", repr=False)

    __repr__ = format_repr

    def __str__(self) -> str:
        state = "authorized" if self.is_authorized else self.state
        return self._format_line(f"{state} ({self.reason.code})")

    @property
    def reserved(self) -> bool:
        """Whether the payer's funds are reserved. A queued payment does not reserve funds."""
        return self.state == "held"

    @property
    def is_authorized(self) -> bool:
        """Whether this is an authorization that awaits capture. The payee has not been paid."""
        return self.reason is RejectReason.AWAITING_CAPTURE

    @property
    def is_queued(self) -> bool:
        """Whether the payment is in its bank's queue. No money has moved or been reserved."""
        return self.state == "queued"

    @property
    def sentence(self) -> str:
        """A description of the payment's state, for use in messages."""
        height = self.receipt.outcome.height
        return f"as of height {height} it is {self.state} ({self.reason.code})"


FinalOutcome: TypeAlias = Settled | Rejected | Expired
ReceiptOutcome: TypeAlias = FinalOutcome | Interim
"""The outcomes that can carry a receipt."""
Outcome: TypeAlias = Settled | Rejected | Expired | Received | Accepted | Pending | Interim


def is_final(outcome: Outcome) -> TypeGuard[FinalOutcome]:
    """Return whether an outcome is final: `Settled`, `Rejected` or `Expired`."""
    return isinstance(outcome, Settled | Rejected | Expired)


def get_instruction(outcome: Told) -> Instruction | None:
    """Return the split, authorization or side of a deal that an outcome's receipt contains."""
    signed = outcome._transaction if isinstance(outcome, Proven) and outcome.receipt else None
    return signed if isinstance(signed, Instruction) else None


def mark_as_earlier_attempt(outcome: T) -> T:
    """Return a copy of an outcome flagged as the result of an earlier attempt, so that the caller
    knows that the current call paid nothing.

    The flag is `settled_before`, `rejected_before` or `expired_before`.
    """
    match outcome:
        case Settled():
            return replace(outcome, settled_before=True)
        case Rejected():
            return replace(outcome, rejected_before=True)
        case Expired() if outcome.receipt is not None:
            return replace(outcome, expired_before=True)
    return outcome


def headroom_minor(outcome: Outcome) -> int | None:
    """Return how much the account can still send under its tightest AML limit, in minor units.
    Return None if the outcome has no AML rule results.
    """
    if isinstance(outcome, Received | Accepted | Pending):
        return None
    return min((finding.headroom_minor for finding in outcome.findings), default=None)
