"""Reads when a statement's period closed for each asset that has a business calendar.

A business date usually ends before midnight, and its statement is complete from that time.
"""

import asyncio
from collections.abc import Iterable
from datetime import timedelta
from zoneinfo import ZoneInfo

from tallystick.network.wire.date_periods import midnight_ms, parse_period
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.transactions.queues import date_from_number
from tallystick.wallet.core.payment_queue import decode_calendar
from tallystick.wallet.errors import WalletError
from tallystick.wallet.reads.node_reader import Reader


async def fetch_early_closes(
    nodes: Reader | None, assets: Iterable[str], period: str, zone: str
) -> dict[str, int]:
    """Return the proven close of the period's last date in Unix milliseconds, by asset.

    The result is empty from midnight on, because a statement must then cover the calendar day too.
    It is also empty if a calendar cannot be read, which only makes the caller's check stricter.
    """
    if nodes is None:
        return {}
    try:
        _, end = parse_period(period)
        end_ms = midnight_ms(end, ZoneInfo(zone))
        codes = list(assets)
        proofs = await asyncio.gather(*(nodes.record(f"calendar/{code}") for code in codes))
    except (Refused, WalletError, LookupError, ValueError, OSError):
        return {}
    last_date = end - timedelta(days=1)
    return {
        calendar.asset: day.close_ms
        for calendar in map(decode_calendar, proofs, codes)
        for day in calendar.record.days
        if calendar.time_ms < end_ms and date_from_number(day.date) == last_date
    }
