"""The final check of a receipt: whether its outcome is consistent and matches its transaction.

The checks cover outcome versions 1 and 2 and the findings commitment. A version 2 outcome may use a
transaction type, reason or cause from a later release. In that case, only the known parts are
checked, the rest is left to the validators that signed it, and the message says so. The quorum's
signatures are verified in `tallystick.network.proofs.verifier`.
"""

from collections.abc import Sequence
from typing import Final

from tallystick.network.proofs.aml_findings import Finding2, fits
from tallystick.network.proofs.instruction_outcomes import RESERVING, check_instruction
from tallystick.network.proofs.receipts import (
    INTERIM,
    WAITS_FOR,
    Cause,
    Finding,
    Outcome,
    Outcome2,
    Receipt,
    Receipt2,
    Status,
)
from tallystick.network.proofs.verification_result import expect
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import FIRST_BY_NUMBER, RejectReason, reason_of
from tallystick.network.wire.transactions import (
    Instruction,
    MovesMoney,
    OpenAccount,
    Payment,
    Redeem,
    Seize,
    Transaction,
    Transfer,
)
from tallystick.network.wire.transactions.codec import KIND_NAMES, decode, kind_of, unnamed_kind

UNAUTHORISED: Final = (RejectReason.UNKNOWN_ACCOUNT, RejectReason.WRONG_KEYS)
"""Reasons that reject only this copy of a transaction. A properly signed copy may still settle."""

_CAUSES: Final = frozenset(Cause)
_HOLD: Final = 2  # the HOLD outcome; ALLOW (0) and REPORT (1) let a payment settle


def proven_transaction(raw: bytes) -> Transaction:
    """Decode the transaction of a proof, or raise `Refused`.

    Files contain the later kinds as bytes, which parsing does not validate. Their message does not
    depend on the decoder, so that other verifiers can repeat it.
    """
    try:
        return decode(raw)
    except Refused:
        kind = unnamed_kind(raw)
        expect(
            kind is None, f"this release cannot decode the bytes as a transaction of kind {kind}"
        )
        raise


def check_outcome(transaction: Transaction | None, receipt: Receipt) -> str:
    """Check a receipt's outcome and return a description of it, or raise `Refused(BAD_PROOF)`.

    `transaction` is None if its type is from a later release.
    """
    outcome, header = receipt.outcome, receipt.block.header
    _check_version(receipt)
    expect(
        (outcome.lane, outcome.height) == (header.lane, header.height),
        "the outcome is of another lane or height",
    )
    expect(outcome.status in tuple(Status), "the outcome has an unknown status")
    if transaction is not None:
        expect(outcome.kind == kind_of(transaction), "the outcome is about another kind")
        expect(outcome.account == transaction.account, "the outcome is about another account")
        expect(outcome.id == transaction.id, "the outcome is about another id")
        is_current = isinstance(outcome, Outcome2) or outcome.kind in KIND_NAMES
        expect(is_current, "this kind of transaction cannot have a version 1 outcome")
        _check_waiting(transaction, receipt)
    _check_status(receipt)
    if transaction is not None:
        _check_form(transaction, receipt)
        if isinstance(outcome, Outcome2):
            _check_moved(transaction, outcome)
        opens = isinstance(transaction, OpenAccount) and outcome.status == Status.SETTLED
        expect(len(outcome.opened) == (20 if opens else 0), "the outcome opens what it cannot open")
    return _sentence(outcome)


def _check_version(receipt: Receipt) -> None:
    outcome = receipt.outcome
    version = 2 if isinstance(receipt, Receipt2) else 1
    expect(receipt.version == version, f"receipt version {receipt.version} is not known")
    expect(outcome.version == version, f"outcome version {outcome.version} is not known")
    if version == 1:
        expect(
            outcome.cause == Cause.TRANSACTION,
            "a version 1 outcome must be caused by a transaction",
        )


def _check_waiting(transaction: Transaction, receipt: Receipt) -> None:
    """Check that only a payment has a held or queued status, and that it did not settle too late.

    A payment must not settle after its deadline.
    """
    outcome, time_ms = receipt.outcome, receipt.block.header.time_ms
    interim = outcome.status in INTERIM
    kinds = (Payment, Instruction) if isinstance(outcome, Outcome2) else Transfer
    waits = isinstance(transaction, kinds)
    expect(waits or not (interim or ended_later(outcome)), "only a payment can wait")
    settled = outcome.status == Status.SETTLED
    if isinstance(transaction, Transfer | Instruction) and (interim or settled):
        late = 0 < transaction.settle_by_ms < time_ms
        expect(not late, f"the payment {'waits' if interim else 'was settled'} after settle_by_ms")
    if isinstance(transaction, Payment) and settled and outcome.cause in _CAUSES:
        late = transaction.valid_until_ms < time_ms
        expect(not late, "the payment was settled after its deadline")


def _check_status(receipt: Receipt) -> None:
    """Check that the outcome's status, finality, reason and findings are consistent."""
    outcome = receipt.outcome
    interim = outcome.status in INTERIM
    reason = _reason(outcome)
    later = outcome.reason >= FIRST_BY_NUMBER or outcome.cause not in _CAUSES
    expect(outcome.final is not interim, "the outcome's status and its finality do not agree")
    found = _findings(receipt)
    strongest = max((finding.outcome for finding in found or ()), default=0)
    if outcome.status == Status.SETTLED:
        expect(outcome.reason == 0, "a settled outcome has a reason to reject")
        allowed = strongest < _HOLD or outcome.cause == Cause.RELEASED or later
        expect(allowed, "a settled outcome has a finding that forbids it")
    else:
        expect(reason is not None and reason.on_ledger, "the reason is not one for the ledger")
    if interim and not later:
        expect(reason in WAITS_FOR[Status(outcome.status)], "no payment waits for this reason")
        holds = strongest == _HOLD if outcome.status == Status.HELD else strongest < _HOLD
        expect(found is None or holds, "the findings do not say that the payment waits for this")


def _check_form(transaction: Transaction, receipt: Receipt) -> None:
    """Check the outcomes that depend on an instruction's form, and that nothing else has them."""
    outcome, reason = receipt.outcome, _reason(receipt.outcome)
    reserves = reason is not None and reason.code in RESERVING
    if not isinstance(transaction, Instruction):
        expect(not reserves, "only an instruction can await a capture or a counterparty")
        return
    check_instruction(transaction, outcome, receipt.block.header.time_ms)
    if reserves:
        allowed = all(finding.outcome < _HOLD for finding in _findings(receipt) or ())
        expect(allowed, "the funds are reserved although a finding forbids it")


def _reason(outcome: Outcome) -> RejectReason | None:
    """Return the outcome's rejection reason, or None if it has none.

    Only a version 2 outcome can have a reason code that was added in a later release.
    """
    is_valid = isinstance(outcome, Outcome2) or outcome.reason < FIRST_BY_NUMBER
    return reason_of(outcome.reason) if is_valid else None


def _findings(receipt: Receipt) -> Sequence[Finding | Finding2] | None:
    """Return the payment's AML findings, or None if the receipt withholds them."""
    outcome = receipt.outcome
    if not (isinstance(receipt, Receipt2) and isinstance(outcome, Outcome2)):
        return outcome.findings
    expect(len(outcome.findings_hash) in (0, 32), "the commitment to the findings is cut")
    if receipt.findings is None:
        return None if outcome.findings_hash else ()
    genuine = fits(receipt.findings, outcome.findings_hash)
    expect(genuine, "the findings are not those of this outcome")
    return receipt.findings.findings


def _check_moved(transaction: Transaction, outcome: Outcome2) -> None:
    """Check that the amount which the outcome reports as moved agrees with the signed transaction.

    A settled payment moves the signed amount, except that a posted hold may move only part of it.
    An instruction lists every leg, with 0 for those that its counterparty pays. Any other outcome
    moves nothing.
    """
    moved, fits = outcome.moved_minor, not outcome.moved_minor
    if outcome.status == Status.SETTLED and isinstance(transaction, Instruction):
        within = len(moved) == 1 and 0 < moved[0] <= transaction.legs[0].amount_minor
        fits = within if transaction.is_authorization else moved == transaction.own_amounts
    elif outcome.status == Status.SETTLED and isinstance(transaction, Seize | Redeem):
        fits = moved == (transaction.amount_minor,)
    elif outcome.status == Status.SETTLED and isinstance(transaction, MovesMoney):
        signed = transaction.amount_minor
        parts = outcome.cause == Cause.POSTED or outcome.cause not in _CAUSES
        part = parts and len(moved) == 1 and 0 < moved[0] < signed
        fits = moved == (signed,) or part
    expect(fits, "the outcome moves another amount than was signed")


def ended_later(outcome: Outcome) -> bool:
    """Return whether the outcome resolves a payment that was left pending by an earlier block."""
    return isinstance(outcome, Outcome2) and outcome.cause != Cause.TRANSACTION


def moved_in(outcome: Outcome) -> int | None:
    """Return the minor units that an outcome records as moved, or None if it records none.

    In that case, either the signed amount or nothing was moved.
    """
    moved = outcome.moved_minor if isinstance(outcome, Outcome2) else ()
    return moved[0] if moved else None


def _sentence(outcome: Outcome) -> str:
    interim = outcome.status in INTERIM
    finality = f"interim, true as of height {outcome.height}" if interim else "final"
    said = f"the outcome is {finality}: {Status(outcome.status).name.lower()}"
    if outcome.cause not in _CAUSES:
        said += f", for cause {outcome.cause}, which this release does not know"
    reason = _reason(outcome)
    if reason is None:
        return said
    bytes_only = " It is about these bytes only." if reason in UNAUTHORISED else ""
    return f"{said}, {reason.code}: {reason.sentence}{bytes_only}"
