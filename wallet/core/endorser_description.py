"""Describes a pending change of a bank's endorser, for `bank show` and `doctor`."""

from tallystick.wallet.core.bank_changes import BankStanding
from tallystick.wallet.core.display_text import format_timestamp


def describe_endorser_change(bank: BankStanding) -> str:
    """Return the pending change of a bank's endorser in words, or "" if none is pending."""
    if bank.endorser_changes_ms is None:
        return ""
    start = format_timestamp(bank.endorser_changes_ms)
    if bank.next_endorser is None:
        return f"the endorser will be removed at {start}"
    return f"account {bank.next_endorser.hex()} will become the endorser at {start}"
