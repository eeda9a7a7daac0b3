"""Adds notifications to the outbox, and keeps the ledger position up to which they have been added.

The position moves by compare-and-set in the transaction that adds the entries, so an instance that
has been superseded adds nothing.
"""

import math
import time
from collections.abc import Sequence
from typing import Final

from sqlalchemy import Connection, insert, select, update

from tallystick.common.errors import OperationalError
from tallystick.services.database.cursor import LedgerPosition, decode_position
from tallystick.services.database.tables.gateway import NOTIFIED
from tallystick.services.iso.delivery.outbox import Outbox
from tallystick.services.iso.reports.account_reports import ReportFile
from tallystick.services.iso.store.outbox_store import OutboxEntry, has_more_entries_than
from tallystick.services.sql.connections import Database

UNACKNOWLEDGED_MAX: Final = 10_000
"""Number of notifications in the outbox above which later ones wait in the ledger."""
UNSAVED_BLOCKS_MAX: Final = 10_000
"""Number of blocks without a notification that a new process may have to read again."""
UNUSED_S_MAX: Final = 5.0
"""Idle time after which the position is read again, as another instance may have moved it."""


class NotificationOutbox:
    """Implements `notifications.Outbox` on the bank's database."""

    def __init__(self, database: Database, outbox: Outbox) -> None:
        self._database = database
        self._outbox = outbox
        self._saved: LedgerPosition | None = None
        self._position: LedgerPosition | None = None
        """Ahead of `_saved` after blocks without a notification."""
        self._published_s = -math.inf

    async def position(self) -> LedgerPosition | None:
        """Return the position to continue from, or None if there has never been one."""
        if self._position is None or time.monotonic() - self._published_s > UNUSED_S_MAX:
            self._position = None
            await self._database.read(_require_room)  # before a batch is built in vain
            saved = await self._database.read(_read_position)
            self._position = self._saved = None if saved is None else decode_position(saved)
        return self._position

    async def publish(self, files: Sequence[ReportFile], until: LedgerPosition) -> None:
        """Add the notifications up to a position, or raise `OperationalError`."""
        saved, self._published_s = self._saved, time.monotonic()
        if not files and saved is not None and until.height - saved.height < UNSAVED_BLOCKS_MAX:
            self._position = until
            return

        def add_notifications(connection: Connection) -> list[OutboxEntry]:
            _require_room(connection)
            if saved is None:
                start_position(connection, until)
                return []
            advance = update(NOTIFIED).filter_by(position=saved.position)
            if not connection.execute(advance.values(position=until.position)).rowcount:
                raise OperationalError("another instance has moved the notifications' position")
            return [
                OutboxEntry("booked", file.message_id, parse_place(file.name).position.to_bytes(8))
                for file in files
            ]

        self._position = None  # read it again unless the commit is known to have succeeded
        await self._outbox.add(
            "booked", add_notifications, {file.name: file.content for file in files}
        )
        if saved is not None:
            self._position = self._saved = until


def start_position(connection: Connection, position: LedgerPosition) -> None:
    """Have every entry after `position` notified, going back if notifications began later."""
    values = {"first_position": position.position, "position": position.position}
    if _read_position(connection) is None:
        connection.execute(insert(NOTIFIED), {"number": 1, **values})
    else:
        began_later = NOTIFIED.c.first_position > position.position
        connection.execute(update(NOTIFIED).where(began_later).values(values))


def parse_place(name: str) -> LedgerPosition:
    """Parse the ledger position from a notification's file name."""
    _, height, index, *_ = name.split("-")
    return LedgerPosition(int(height), int(index))


def _require_room(connection: Connection) -> None:
    if has_more_entries_than(connection, UNACKNOWLEDGED_MAX, "booked"):
        raise OperationalError("the payment hub has not acknowledged earlier notifications")


def _read_position(connection: Connection) -> int | None:
    position: int | None = connection.scalar(select(NOTIFIED.c.position))
    return position
