"""The position of a pass over a bank's directory, which outlasts a restart.

A pass against new lists starts where the previous one stands, and wraps around. Lists that change
faster than a pass takes therefore still reach every entry.
"""

from contextlib import suppress

import msgspec
from sqlalchemy import Connection, delete, insert, select

from tallystick.services.database.tables.screening import SCANS
from tallystick.services.fraud.screening.late_screening import EarlierPayments


class DirectoryPass(msgspec.Struct):
    """Entries are screened in the order of their ids, which start with their creation time."""

    basis: tuple[bytes, int, int]
    """The lists' digest, the threshold and the time of the latest restore, which may lose hits."""
    cursor: bytes | None = b""
    """The last screened id, or None between passes."""
    origin: bytes = b""
    """The cursor at which the pass began."""
    has_wrapped: bool = False
    screened: int = 0
    completed_ms: int | None = None
    additions_after: bytes = b""
    """Entries after this id may have been added behind the pass, and not have been screened."""
    searches: dict[bytes, EarlierPayments] = {}
    """The unfinished ones, by account with a hit, in the order of their turns. Each is stored with
    its hit and handed to the next pass, because its entry may be removed before a pass returns.
    """

    def advance(self, cursor: bytes | None, count: int, now_ms: int) -> bool:
        """Record a screened page, whose `cursor` is None at the end of the directory. Return
        whether the pass is complete.
        """
        self.screened += count
        if cursor is None and self.origin and not self.has_wrapped:
            self.cursor, self.has_wrapped = b"", True
        elif cursor is None or (self.has_wrapped and cursor >= self.origin):
            self.cursor, self.completed_ms = None, now_ms
        else:
            self.cursor = cursor
        return self.cursor is None

    def repeat(self) -> None:
        """Begin again with the same lists."""
        self.cursor = self.origin = b""
        self.has_wrapped = False
        self.screened = 0


def load_pass(connection: Connection, bank: int) -> DirectoryPass | None:
    """Return a bank's stored pass, or None if it has no readable one."""
    content = connection.scalar(select(SCANS.c.content).filter_by(bank=bank))
    with suppress(msgspec.DecodeError):
        return msgspec.msgpack.decode(content or b"", type=DirectoryPass)
    return None


def store_pass(connection: Connection, bank: int, state: DirectoryPass) -> None:
    """Store a pass, whose hits must be durable or in the same transaction."""
    connection.execute(delete(SCANS).filter_by(bank=bank))
    connection.execute(insert(SCANS), {"bank": bank, "content": msgspec.msgpack.encode(state)})
