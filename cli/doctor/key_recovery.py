"""Checks a bank's status, and whether the governor has proposed to replace its root keys."""

from collections.abc import Iterator

from tallystick.cli.doctor.findings import Finding, error_finding, ok_finding, warning_finding
from tallystick.cli.wallet_support.output import format_timestamp
from tallystick.wallet.core.bank_changes import BankStanding


def diagnose_bank_status(bank: BankStanding) -> Iterator[Finding]:
    """Yield a finding on the bank's root key recovery, and one if it is not active."""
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
