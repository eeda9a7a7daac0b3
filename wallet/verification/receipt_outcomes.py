"""Converts verified receipts to the outcomes that the SDK returns."""

from collections.abc import Mapping

from tallystick.network.proofs.aml_findings import Unit, label_findings
from tallystick.network.proofs.receipts import Finding as WireFinding
from tallystick.network.proofs.receipts import Outcome as WireOutcome
from tallystick.network.proofs.receipts import (
    Receipt,
    Receipt2,
    Status,
)
from tallystick.network.wire.ids import AccountId, BodyId, PaymentId, TxDigest
from tallystick.network.wire.reason_codes import reason_from_number
from tallystick.wallet.core.outcomes import (
    DECISIONS,
    Expired,
    Interim,
    ReceiptOutcome,
    Reference,
    Rejected,
    RuleFinding,
    Settled,
)
from tallystick.wallet.errors import Untrusted


def outcome_from_receipt(
    receipt: Receipt, exponents: Mapping[str, int] | None = None
) -> ReceiptOutcome:
    """Convert an already verified receipt to an outcome.

    `exponents` maps asset codes to decimal places. Without it, the outcome has no payment details.
    """
    outcome = receipt.outcome
    reference = _build_reference(outcome)
    findings = _extract_findings(receipt)
    reason = reason_from_number(outcome.reason)
    match outcome.status, outcome.final:
        case Status.SETTLED, True:
            opened_account = AccountId(outcome.opened) if outcome.opened else None
            return Settled(reference, receipt, findings, opened_account, exponents)
        case Status.EXPIRED, True:
            return Expired(
                reference,
                receipt,
                evidence=None,
                findings=findings,
                absence=None,
                exponents=exponents,
            )
        case Status.REJECTED, True if reason is not None:
            return Rejected(reference, receipt, reason, findings, exponents)
        case Status.QUEUED | Status.HELD, False if reason is not None:
            state = Status(outcome.status).name.lower()
            return Interim(reference, receipt, state, reason, findings, exponents)
    description = f"status {outcome.status}, reason {outcome.reason} and final {outcome.final}"
    raise Untrusted(f"this release does not support a receipt with {description}")


def _build_reference(wire: WireOutcome) -> Reference:
    return Reference(
        AccountId(wire.account), PaymentId(wire.id), TxDigest(wire.digest), BodyId(wire.body_id)
    )


def _extract_findings(receipt: Receipt) -> tuple[RuleFinding, ...]:
    """Return the AML rule results in a receipt that are expressed as amounts.

    Results that are counts or ratios are omitted, because `RuleFinding` holds only minor units.
    """
    if not isinstance(receipt, Receipt2):
        return tuple([_convert_finding(wire_finding) for wire_finding in receipt.outcome.findings])
    findings = () if receipt.findings is None else receipt.findings.findings
    return tuple(
        [
            RuleFinding(
                f"R{finding.rule:02}",
                finding.version,
                DECISIONS[finding.outcome],
                finding.observed,
                finding.threshold,
                finding.headroom,
                label,
            )
            for finding, label in zip(findings, label_findings(findings), strict=True)
            if finding.unit == Unit.MINOR
        ]
    )


def _convert_finding(finding: WireFinding) -> RuleFinding:
    return RuleFinding(
        f"R{finding.rule:02}",
        finding.version,
        DECISIONS[finding.outcome],
        finding.observed_minor,
        finding.threshold_minor,
        finding.headroom_minor,
        f"R{finding.rule:02}",
    )
