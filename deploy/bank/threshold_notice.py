"""Explains why two reviewers must release less than `two_reviewers_above`.

If one root key raises that amount, the old one applies for seven more days (`contracts.reviewers`).
An asset without an amount always needs two reviewers, so adding an asset raises it from zero.
"""

from collections.abc import Sequence

from tallystick.network.proofs.governance_records import FORMER_THRESHOLDS_RECORD, AppointmentRecord
from tallystick.network.wire.transactions import Appoint, TwoAbove
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.change_description import format_grouped_amount
from tallystick.wallet.core.display_text import format_timestamp


def describe_notice(wallet: Wallet, current: AppointmentRecord, new: Appoint) -> str:
    """Return what a plan adds about an appointment that one root key signs, or ""."""
    amounts = _format_lower_amounts(wallet, current.two_above, new.two_above)
    if not amounts or not current.two_above:
        return ""
    return f" Because one root key signs this, two must release above {amounts} for 7 more days."


async def fetch_notice(wallet: Wallet, bank: int, current: Sequence[TwoAbove]) -> str:
    """Return a message about the lower amounts that still apply, or ""."""
    former = await wallet._fetch_record_value(f"former-thresholds/{bank}", FORMER_THRESHOLDS_RECORD)
    if former is None or former.until_ms <= wallet.checker.time_ms:
        return ""
    amounts = _format_lower_amounts(wallet, former.two_above, current)
    return amounts and (
        f"Until {format_timestamp(former.until_ms)}, two reviewers must release above {amounts}, "
        "because one root key raised that amount or added the asset."
    )


def _format_lower_amounts(wallet: Wallet, old: Sequence[TwoAbove], new: Sequence[TwoAbove]) -> str:
    old_minor = {row.asset: row.amount_minor for row in old}
    return ", ".join(
        format_grouped_amount(minor, row.asset, wallet.terms)
        for row in new
        if (minor := old_minor.get(row.asset, 0)) < row.amount_minor
    )
