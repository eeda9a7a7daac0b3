"""The final check of a receipt: whether its outcome is consistent and matches its transaction.

The checks cover outcome versions 1 and 2 and the findings commitment. A version 2 outcome may use a
transaction type, reason or cause from a later release. In that case, only the known parts are
checked, the rest is left to the validators that signed it, and the message says so. The quorum's
signatures are verified in `tallystick.network.proofs.verifier`.
"""

from collections.abc import Sequence
from typing import Final

from tallystick.network.proofs.aml_findings import Finding2, matches_commitment
from tallystick.network.proofs.instruction_outcomes import RESERVING, check_instruction_outcome
from tallystick.network.proofs.receipts import (
    INTERIM_REASONS,
    INTERIM_STATUSES,
    Cause,
    Finding,
    Outcome,
    Outcome2,
    Receipt,
    Receipt2,
    Status,
)
from tallystick.network.proofs.verification_result import require_proof
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import FIRST_BY_NUMBER, RejectReason, reason_from_number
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
from tallystick.network.wire.transactions.codec import (
    KIND_NAMES,
    decode,
    kind_number,
    unnamed_kind_number,
)

UNAUTHORISED: Final = (RejectReason.UNKNOWN_ACCOUNT, RejectReason.WRONG_KEYS)
"""Reasons that reject only this copy of a transaction. A properly signed copy may still settle."""

ID_NOT_CONSUMED_REASONS: Final = (*UNAUTHORISED, RejectReason.ID_TAKEN)
"""Reasons for which a rejected transaction does not consume its id, the idempotency key."""

_CAUSES: Final = frozenset(Cause)
_HOLD: Final = 2  # the HOLD outcome; ALLOW (0) and REPORT (1) let a payment settle


def decode_proof_transaction(raw: bytes) -> Transaction:
    """Decode the transaction of a proof, or raise `Refused`.

    Files contain the later kinds as bytes, which parsing does not validate. Their message does not
    depend on the decoder, so that other verifiers can repeat it.
    """
    try:
        return decode(raw)
    except Refused:
        kind = unnamed_kind_number(raw)
        require_proof(
            kind is None, f"this release cannot decode the bytes as a transaction of kind {kind}"
        )
        raise


def check_outcome(transaction: Transaction | None, receipt: Receipt) -> str:
    """Check a receipt's outcome and return a description of it, or raise `Refused(BAD_PROOF)`.

    `transaction` is None if its type is from a later release.
    """
    outcome = receipt.outcome
    header = receipt.block.header
    _check_version(receipt)
    require_proof(
        (outcome.lane, outcome.height) == (header.lane, header.height),
        "the outcome is of another lane or height",
    )
    require_proof(outcome.status in tuple(Status), "the outcome has an unknown status")
    if transaction is not None:
        require_proof(outcome.kind == kind_number(transaction), "the outcome is about another kind")
        require_proof(
            outcome.account == transaction.account, "the outcome is about another account"
        )
        require_proof(outcome.id == transaction.id, "the outcome is about another id")
        version_supports_kind = isinstance(outcome, Outcome2) or outcome.kind in KIND_NAMES
        require_proof(
            version_supports_kind, "this kind of transaction cannot have a version 1 outcome"
        )
        _check_pending_status(transaction, receipt)
    _check_status(receipt)
    if transaction is not None:
        _check_instruction_outcome(transaction, receipt)
        if isinstance(outcome, Outcome2):
            _check_moved_amount(transaction, outcome)
        opens_account = isinstance(transaction, OpenAccount) and outcome.status == Status.SETTLED
        account_id_length = 20 if opens_account else 0
        require_proof(
            len(outcome.opened) == account_id_length, "the outcome opens what it cannot open"
        )
    return _describe_outcome(outcome)


def _check_version(receipt: Receipt) -> None:
    outcome = receipt.outcome
    version = 2 if isinstance(receipt, Receipt2) else 1
    require_proof(receipt.version == version, f"receipt version {receipt.version} is not known")
    require_proof(outcome.version == version, f"outcome version {outcome.version} is not known")
    if version == 1:
        require_proof(
            outcome.cause == Cause.TRANSACTION,
            "a version 1 outcome must be caused by a transaction",
        )


def _check_pending_status(transaction: Transaction, receipt: Receipt) -> None:
    """Check that only a payment has a held or queued status, and that it did not settle too late.

    A payment must not settle after its deadline.
    """
    outcome = receipt.outcome
    time_ms = receipt.block.header.time_ms
    is_interim = outcome.status in INTERIM_STATUSES
    payment_types = (Payment, Instruction) if isinstance(outcome, Outcome2) else Transfer
    can_be_pending = isinstance(transaction, payment_types)
    require_proof(
        can_be_pending or not (is_interim or resolves_pending_payment(outcome)),
        "only a payment can wait",
    )
    is_settled = outcome.status == Status.SETTLED
    if isinstance(transaction, Transfer | Instruction) and (is_interim or is_settled):
        is_late = 0 < transaction.settle_by_ms < time_ms
        require_proof(
            not is_late,
            f"the payment {'waits' if is_interim else 'was settled'} after settle_by_ms",
        )
    if isinstance(transaction, Payment) and is_settled and outcome.cause in _CAUSES:
        is_late = transaction.valid_until_ms < time_ms
        require_proof(not is_late, "the payment was settled after its deadline")


def _check_status(receipt: Receipt) -> None:
    """Check that the outcome's status, finality, reason and findings are consistent."""
    outcome = receipt.outcome
    is_interim = outcome.status in INTERIM_STATUSES
    reason = _get_reject_reason(outcome)
    is_newer_code = outcome.reason >= FIRST_BY_NUMBER or outcome.cause not in _CAUSES
    require_proof(
        outcome.final is not is_interim, "the outcome's status and its finality do not agree"
    )
    findings = _get_verified_findings(receipt)
    strictest_decision = max((finding.outcome for finding in findings or ()), default=0)
    if outcome.status == Status.SETTLED:
        require_proof(outcome.reason == 0, "a settled outcome has a reason to reject")
        is_allowed = strictest_decision < _HOLD or outcome.cause == Cause.RELEASED or is_newer_code
        require_proof(is_allowed, "a settled outcome has a finding that forbids it")
    else:
        require_proof(
            reason is not None and reason.on_ledger, "the reason is not one for the ledger"
        )
    if is_interim and not is_newer_code:
        require_proof(
            reason in INTERIM_REASONS[Status(outcome.status)], "no payment waits for this reason"
        )
        if outcome.status == Status.HELD:
            findings_match_status = strictest_decision == _HOLD
        else:
            findings_match_status = strictest_decision < _HOLD
        require_proof(
            findings is None or findings_match_status,
            "the findings do not say that the payment waits for this",
        )


def _check_instruction_outcome(transaction: Transaction, receipt: Receipt) -> None:
    """Check the outcomes that depend on an instruction's form, and that nothing else has them."""
    outcome = receipt.outcome
    reason = _get_reject_reason(receipt.outcome)
    reserves_funds = reason is not None and reason.code in RESERVING
    if not isinstance(transaction, Instruction):
        require_proof(
            not reserves_funds, "only an instruction can await a capture or a counterparty"
        )
        return
    check_instruction_outcome(transaction, outcome, receipt.block.header.time_ms)
    if reserves_funds:
        findings = _get_verified_findings(receipt) or ()
        is_allowed = all(finding.outcome < _HOLD for finding in findings)
        require_proof(is_allowed, "the funds are reserved although a finding forbids it")


def _get_reject_reason(outcome: Outcome) -> RejectReason | None:
    """Return the outcome's rejection reason, or None if it has none.

    Only a version 2 outcome can have a reason code that was added in a later release.
    """
    is_valid = isinstance(outcome, Outcome2) or outcome.reason < FIRST_BY_NUMBER
    return reason_from_number(outcome.reason) if is_valid else None


def _get_verified_findings(receipt: Receipt) -> Sequence[Finding | Finding2] | None:
    """Return the payment's AML findings, or None if the receipt withholds them."""
    outcome = receipt.outcome
    if not (isinstance(receipt, Receipt2) and isinstance(outcome, Outcome2)):
        return outcome.findings
    require_proof(len(outcome.findings_hash) in (0, 32), "the commitment to the findings is cut")
    if receipt.findings is None:
        return None if outcome.findings_hash else ()
    genuine = matches_commitment(receipt.findings, outcome.findings_hash)
    require_proof(genuine, "the findings are not those of this outcome")
    return receipt.findings.findings


def _check_moved_amount(transaction: Transaction, outcome: Outcome2) -> None:
    """Check that the amount which the outcome reports as moved agrees with the signed transaction.

    A settled payment moves the signed amount, except that a posted hold may move only part of it.
    An instruction lists every leg, with 0 for those that its counterparty pays. Any other outcome
    moves nothing.
    """
    moved_amounts = outcome.moved_minor
    is_settled = outcome.status == Status.SETTLED
    if is_settled and isinstance(transaction, Instruction):
        is_within_limit = (
            len(moved_amounts) == 1 and 0 < moved_amounts[0] <= transaction.legs[0].amount_minor
        )
        if transaction.is_authorization:
            is_valid = is_within_limit
        else:
            is_valid = moved_amounts == transaction.sender_leg_amounts
    elif is_settled and isinstance(transaction, Seize | Redeem):
        is_valid = moved_amounts == (transaction.amount_minor,)
    elif is_settled and isinstance(transaction, MovesMoney):
        signed_minor = transaction.amount_minor
        allows_partial = outcome.cause == Cause.POSTED or outcome.cause not in _CAUSES
        is_valid_partial = (
            allows_partial and len(moved_amounts) == 1 and 0 < moved_amounts[0] < signed_minor
        )
        is_valid = moved_amounts == (signed_minor,) or is_valid_partial
    else:
        is_valid = not moved_amounts
    require_proof(is_valid, "the outcome moves another amount than was signed")


def resolves_pending_payment(outcome: Outcome) -> bool:
    """Return whether the outcome resolves a payment that was left pending by an earlier block."""
    return isinstance(outcome, Outcome2) and outcome.cause != Cause.TRANSACTION


def moved_amount(outcome: Outcome) -> int | None:
    """Return the minor units that an outcome records as moved, or None if it records none.

    In that case, either the signed amount or nothing was moved.
    """
    moved_amounts = outcome.moved_minor if isinstance(outcome, Outcome2) else ()
    return moved_amounts[0] if moved_amounts else None


def _describe_outcome(outcome: Outcome) -> str:
    is_interim = outcome.status in INTERIM_STATUSES
    finality = f"interim, true as of height {outcome.height}" if is_interim else "final"
    description = f"the outcome is {finality}: {Status(outcome.status).name.lower()}"
    if outcome.cause not in _CAUSES:
        description += f", for cause {outcome.cause}, which this release does not know"
    reason = _get_reject_reason(outcome)
    if reason is None:
        return description
    scope_note = " It is about these bytes only." if reason in UNAUTHORISED else ""
    return f"{description}, {reason.code}: {reason.sentence}{scope_note}"
