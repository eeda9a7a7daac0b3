"""Describes the transactions and findings of controls, as text and as JSON."""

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
    SetLimitSigners,
    SetSigningLimits,
    UnlinkCustomer,
)
from tallystick.wallet.core.change_description import format_grouped_amount
from tallystick.wallet.core.signing_limits import describe_limit_signers, describe_signing_limits
from tallystick.wallet.core.tx_builder import Terms

ControlTransaction = (
    LinkCustomer
    | ReplaceSeed
    | Restrict
    | Seize
    | SetSigningLimits
    | SetLimitSigners
    | UnlinkCustomer
)


def describe_control(tx: ControlTransaction, terms: Terms) -> list[str]:
    """Describe what a transaction asks for. The sentences do not say whether it settled."""
    from tallystick.contracts.aml.explanations import format_restrictions

    if isinstance(tx, SetSigningLimits):
        return describe_signing_limits(tx, terms)
    if isinstance(tx, SetLimitSigners):
        return describe_limit_signers(tx)
    if isinstance(tx, UnlinkCustomer):
        return [f"Remove account {tx.holder.hex()} from its customer and their restrictions."]
    if isinstance(tx, ReplaceSeed):
        return [f"Replace the secret seed of account {tx.holder.hex()}."]
    if isinstance(tx, LinkCustomer):
        heading = f"Link these accounts to customer {tx.customer.hex()}:"
        return [heading, *(f"  {holder.hex()}" for holder in tx.holders)]
    grounds = format_grounds(tx.by_authority, tx.reference)
    amount = format_grouped_amount(tx.amount_minor, tx.asset, terms) if tx.asset else ""
    target = f"account {tx.holder.hex()}"
    if isinstance(tx, Seize):
        lines = [f"Seize {amount} from {target} into account {tx.creditor.hex()} ({grounds})."]
        if tx.cosigner != NO_ACCOUNT:
            lines.append(f"The cosigner is account {tx.cosigner.hex()}.")
        return lines
    if tx.whole_customer:
        target = f"the customer of {target}"
    lines = []
    if tx.add:
        amount_suffix = f" ({amount})" if amount else ""
        restrictions = format_restrictions(tx.add) + amount_suffix
        lines.append(f"Restrict {target}: {restrictions} ({grounds}).")
    if tx.lift:
        lines.append(f"Lift from {target}: {format_restrictions(tx.lift)} ({grounds}).")
    return lines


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
    disclosure = receipt.findings if isinstance(receipt, Receipt2) else None
    all_findings = disclosure.findings if disclosure else ()
    findings = [finding for finding in all_findings if finding.rule >= FIRST_CONTROL_RULE]
    if not findings:
        return []
    from tallystick.contracts.aml.explanations import explain_control_finding

    def format_minor(minor: int) -> str:
        return format_grouped_amount(minor, asset, terms) if asset else f"{minor:,} minor units"

    return [
        {
            "rule": f"R{finding.rule}",
            "label": label,
            "decision": DECISIONS[finding.outcome],
            "explanation": explain_control_finding(finding, format_minor)
            or "A rule of a later release.",
        }
        for finding, label in zip(findings, label_findings(findings), strict=True)
    ]


def format_control_finding(finding: dict[str, Any]) -> str:
    """Format an entry of `describe_control_findings` as one line."""
    return f"{finding['label']} {finding['decision']:6} {finding['explanation']}"
