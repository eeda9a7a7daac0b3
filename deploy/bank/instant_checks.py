"""Warns of what keeps a bank's instant payments from working safely around the clock."""

from collections.abc import Iterator
from itertools import pairwise
from typing import Final

from tallystick.deploy.bank.settings import BankSettings
from tallystick.deploy.doctor.findings import Finding, warning_finding
from tallystick.network.proofs.business_calendar import CalendarRecord
from tallystick.services.database.queries.business_dates import load_current_calendar
from tallystick.services.database.read_snapshot import ReadSnapshot

IDLE_BLOCK_MS_MAX: Final = 2_000
"""A longer interval between empty blocks delays a rejection beyond ten seconds."""


def check_instant_payments(snapshot: ReadSnapshot, settings: BankSettings) -> list[Finding]:
    """Return the warnings for a bank that has enabled instant payments."""
    return [warning_finding("instant", *texts) for texts in _iter_problems(snapshot, settings)]


def _iter_problems(snapshot: ReadSnapshot, settings: BankSettings) -> Iterator[tuple[str, str]]:
    for code in (asset.code.strip().upper() for asset in settings.asset):
        if has_closed_hours(load_current_calendar(snapshot, code), snapshot.as_of.time_ms):
            remedy = (
                "Ask its issuer for business days without gaps, whose cut-offs equal the close."
            )
            yield f"Payments in {code} are rejected outside its business hours.", remedy
    if len(settings.instance) > 1 and settings.deliver_to == "folder":
        yield "An offer can appear in any instance's folder.", 'Set deliver_to = "https".'
    if (idle_ms := snapshot.genesis.parameters.idle_block_ms) > IDLE_BLOCK_MS_MAX:
        message = f"On an idle network, an offer's rejection can be {idle_ms / 1_000:g} s late."
        yield message, "Allow for that in your payment hub's timeout."


def has_closed_hours(calendar: CalendarRecord, now_ms: int) -> bool:
    """Return whether a calendar stops customer payments now or during its planned days."""
    days = calendar.planned_days[calendar.closed_by(now_ms) :]
    return (
        calendar.has_run_out(now_ms)
        or any(day.open_ms > max(now_ms, calendar.from_ms) for day in days[:1])
        or any(day.customer_cutoff_ms < day.close_ms for day in days)
        or any(day.close_ms < following.open_ms for day, following in pairwise(days))
    )
