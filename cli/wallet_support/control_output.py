"""Text and JSON output for the transactions and findings of controls."""

from typing import Any

from tallystick.network.proofs.aml_findings import DECISIONS, FIRST_CONTROL_RULE, label_findings
from tallystick.network.proofs.receipts import Receipt, Receipt2
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.transactions import (
    NO_ACCOUNT,
    LinkCustomer,
    ReplaceSeed,
    Restrict,
    Seize,
    SetSigningLimits,
)
from tallystick.wallet.core.change_description import format_grouped_amount
from tallystick.wallet.core.signing_limits import describe_signing_limits
from tallystick.wallet.core.tx_builder import Terms


def describe_control(
    signed: LinkCustomer | ReplaceSeed | Restrict | Seize | SetSigningLimits, terms: Terms
) -> list[str]:
    """Describe what a transaction asks for. The sentences do not say whether it settled."""
    from tallystick.contracts.aml.explanations import format_restrictions

    if isinstance(signed, SetSigningLimits):
        return describe_signing_limits(signed, terms)
    if isinstance(signed, ReplaceSeed):
        return [f"Replace the secret seed of account {signed.holder.hex()}."]
    if isinstance(signed, LinkCustomer):
        heading = f"Permanently link these accounts to customer {signed.customer.hex()}:"
        return [heading, *(f"  {holder.hex()}" for holder in signed.holders)]
    grounds = format_grounds(signed.by_authority, signed.reference)
    amount = format_grouped_amount(signed.amount_minor, signed.asset, terms) if signed.asset else ""
    target = f"account {signed.holder.hex()}"
    if isinstance(signed, Seize):
        lines = [f"Seize {amount} from {target} into account {signed.creditor.hex()} ({grounds})."]
        if signed.cosigner != NO_ACCOUNT:
            lines.append(f"The cosigner is account {signed.cosigner.hex()}.")
        return lines
    target = f"the customer of {target}" if signed.whole_customer else target
    added = format_restrictions(signed.add) + (f" ({amount})" if amount else "")
    return [
        *[f"Restrict {target}: {added} ({grounds})."] * bool(signed.add),
        *[f"Lift from {target}: {format_restrictions(signed.lift)} ({grounds})."]
        * bool(signed.lift),
    ]


def format_grounds(by_authority: bool, reference: bytes) -> str:
    """Say who is behind a restriction, and under which reference."""
    if by_authority:
        return f"order {reference.hex()}"
    return "by the bank" if reference == ZERO else f"by the bank, reference {reference.hex()}"


def describe_control_findings(
    receipt: Receipt | None, terms: Terms, asset: str
) -> list[dict[str, Any]]:
    """Return the findings of limit rows and restrictions in a receipt, with their explanations.

    Nodes give findings only to the payer's bank and supervisors.
    """
    disclosed = receipt.findings if isinstance(receipt, Receipt2) else None
    findings = [
        f for f in (disclosed.findings if disclosed else ()) if f.rule >= FIRST_CONTROL_RULE
    ]
    if not findings:
        return []
    from tallystick.contracts.aml.explanations import explain_control

    def format_minor(minor: int) -> str:
        return format_grouped_amount(minor, asset, terms) if asset else f"{minor:,} minor units"

    return [
        {
            "rule": f"R{finding.rule}",
            "label": label,
            "decision": DECISIONS[finding.outcome],
            "explanation": explain_control(finding, format_minor) or "A rule of a later release.",
        }
        for finding, label in zip(findings, label_findings(findings), strict=True)
    ]


def format_control_finding(finding: dict[str, Any]) -> str:
    """Format an entry of `describe_control_findings` as one line."""
    return f"{finding['label']} {finding['decision']:6} {finding['explanation']}"
