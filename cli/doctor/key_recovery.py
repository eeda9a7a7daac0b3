"""Checks a bank's status, a proposal to replace its root keys, and a change of its endorser."""

from collections.abc import Iterator

from tallystick.cli.doctor.findings import Finding, error_finding, ok_finding, warning_finding
from tallystick.cli.wallet_support.endorser_output import describe_endorser_change
from tallystick.cli.wallet_support.output import format_timestamp
from tallystick.wallet.core.bank_changes import BankStanding


def diagnose_bank_status(bank: BankStanding) -> Iterator[Finding]:
    """Yield findings on the bank's root key recovery and endorser, and one if it is not active."""
    show_command = f"tallystick bank show {bank.id}"
    if bank.status != "active":
        message = f"{bank.status} since block {bank.status_height}"
        yield warning_finding(f"status of {bank.name}", message, show_command)
    subject = f"root key recovery of {bank.name}"
    proposal = bank.proposal
    if proposal is None:
        yield ok_finding(subject, "none is pending")
    elif bank.has_objected and not proposal.is_endorsed:
        message = "the governor has proposed new root keys, which the bank's objection blocks"
        yield warning_finding(subject, message, show_command)
    else:
        start = format_timestamp(proposal.not_before_ms)
        if proposal.is_endorsed:
            remedy = (
                "the bank's endorser has overridden any objection; if the bank did not ask for "
                "this, contact the endorser and the governor"
            )
        else:
            remedy = "if the bank did not ask for this, run: tallystick bank recovery object"
        yield error_finding(subject, f"the governor can replace the root keys from {start}", remedy)
    yield _diagnose_endorser(bank)


def _diagnose_endorser(bank: BankStanding) -> Finding:
    subject = f"endorser of {bank.name}"
    if bank.endorser is None:
        advice = "appoint one with `tallystick bank recovery appoint-endorser`"
        return ok_finding(subject, f"none; to recover from stolen root keys, {advice}")
    if change := describe_endorser_change(bank):
        remedy = (
            "if the bank did not make this change, its root keys are stolen: ask the governor to "
            "suspend the bank, which discards the change"
        )
        return warning_finding(subject, change, remedy)
    if bank.has_objected:
        return ok_finding(subject, f"{bank.endorser.hex()}, and the bank has objected in advance")
    advice = "object in advance with `tallystick bank recovery object`"
    return ok_finding(subject, f"{bank.endorser.hex()}; in case you miss a proposal, {advice}")
