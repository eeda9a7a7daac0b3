"""Holds the credits for which the gateway has no matching message, even while it is down.

A running gateway does the same sooner. The credits that can wait for a message that a restore has
lost are passed over, and the search is repeated when their time is up.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Final

from sqlalchemy import select

from tallystick.network.wire.errors import Refused
from tallystick.services.compliance.cases.unlisted_hits import NO_MESSAGE_REASON, hold_credit
from tallystick.services.compliance.restores.reopening import (
    is_in_restore_grace,
    read_restored_ms,
    select_awaited_credits,
)
from tallystick.services.compliance.screening.credit_legs import (
    NO_MESSAGE,
    Credit,
    build_credits,
    match_messages,
    read_credit_page,
)
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.tables.gateway import GATEWAY
from tallystick.services.database.tables.interbank import CHECKED_POSITION
from tallystick.services.fraud.screening.screener import Screener
from tallystick.services.sql.server_identity import read_server_identity

_SEARCH_QUERY: Final = select(GATEWAY.c.bank, CHECKED_POSITION).join_from(
    GATEWAY, CHECKED_POSITION, CHECKED_POSITION.c.grace_ms.is_not(None)
)


class MissingMessages:
    """Continues the gateway's search from its stored position."""

    def __init__(self, screener: Screener, clock_ms: Callable[[], int]) -> None:
        self._books, self._vault, self._clock_ms = screener.books, screener.vault, clock_ms
        self._position = self._seen_position = self._seen_ms = 0
        """The credits up to `_seen_position` are checked a grace period after `_seen_ms`."""
        self._server, self._started_ms = "", clock_ms()
        self._restore = 0, False
        """The latest restore's time, and whether its wait lasts. A standby can miss a whole one."""

    async def hold_credits(self) -> bool:
        """Check a page of credits whose grace period is over, and return whether more are due."""
        with suppress(Refused):  # the books report a gap themselves
            overdue, position, has_more = await self._books.run_query(self._read_page)
            for credit in overdue:
                await self._books.database.write_durably(
                    hold_credit, self._vault, credit, NO_MESSAGE, NO_MESSAGE_REASON
                )
            self._position = position
            return has_more
        return False

    def _read_page(self, snapshot: ReadSnapshot) -> tuple[list[Credit], int, bool]:
        connection, now_ms = snapshot.connection, self._clock_ms()
        if (search := connection.execute(_SEARCH_QUERY).first()) is None:
            return [], self._position, False
        if (server := read_server_identity(connection)) != self._server:  # hits may be lost
            self._server, self._position, self._seen_position = server, 0, 0
        is_in_grace = is_in_restore_grace(connection, self._started_ms, now_ms)
        if (restore := (read_restored_ms(connection), is_in_grace)) != self._restore:
            self._restore, self._position = restore, 0
        if (after := max(self._position, search.position)) >= self._seen_position:
            self._seen_position, self._seen_ms = snapshot.last_position, now_ms
        if now_ms - self._seen_ms < search.grace_ms:
            return [], after, False
        legs, last, has_more = read_credit_page(snapshot, search.bank, after)
        legs = [
            leg
            for leg in legs
            if leg.position <= self._seen_position
            and str(leg.payer_bank) not in search.exempt_banks.split()
        ]
        legs = [leg for leg, message in match_messages(snapshot, self._vault, legs) if not message]
        awaited = select_awaited_credits(snapshot, search.bank, legs, self._started_ms, now_ms)
        legs = [leg for leg in legs if leg not in awaited]
        overdue = build_credits(snapshot, search.bank, legs, now_ms) if legs else []
        return overdue, min(last, self._seen_position), has_more
