"""Keeps the metrics of refused blocks and freezes, and of conflicts, in the active instance."""

import asyncio
from contextlib import suppress
from typing import Final

import structlog

from tallystick.common.errors import OperationalError
from tallystick.network.wire.errors import Refused
from tallystick.services.compliance.cases.refused_controls import count_refused_controls
from tallystick.services.fraud.screening.screener import Screener

INTERVAL_S: Final = 30.0

log = structlog.get_logger("fraud")


async def watch_refusals(screener: Screener) -> None:
    """Count the refusals until cancelled."""
    try:
        while True:
            with suppress(OperationalError, Refused):  # the stream reports an unavailable database
                await update_refusal_count(screener)
            await asyncio.sleep(INTERVAL_S)
    finally:
        screener.status.refused_controls = screener.status.stop_conflicts = 0


async def update_refusal_count(screener: Screener) -> None:
    """Count the refusals of every bank that has a list, and log an increase."""
    count = conflicts = 0
    for bank in list(screener.lists):
        refused = await screener.books.run_query(count_refused_controls, bank)
        count, conflicts = count + refused.total, conflicts + refused.conflicts
    screener.status.stop_conflicts = conflicts
    if count > screener.status.refused_controls:
        log.warning("the ledger has refused blocks or freezes", count=count)
    screener.status.refused_controls = count
