"""Keeps the expired incoming messages whose payments may have settled in a gap in the books."""

import structlog
from sqlalchemy import ColumnElement, false, or_, select

from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.tables.interbank import PASSED
from tallystick.services.iso.interbank.bounds import UNTIL_MS_MAX
from tallystick.services.iso.store.interbank_store import Key, State, decode_key

log = structlog.get_logger("iso")


class GapMessages:
    """Reports each such message once per process. It is delivered when the gap is filled."""

    def __init__(self) -> None:
        self._reported: set[Key] = set()

    def find(self, snapshot: ReadSnapshot, before_ms: int, margin_ms: int) -> ColumnElement[bool]:
        """Return the condition for the messages to keep, and report those due before a time.

        Accepted gaps count too. A gap from block 1 does not, as it precedes every stored message.
        """
        deadlines = [
            PASSED.c.until_ms.between(gap.begin_ms - margin_ms, gap.end_ms + UNTIL_MS_MAX)
            for gap in snapshot.gaps
            if gap.first > 1
        ]
        is_kept = or_(false(), *deadlines)
        is_expired = PASSED.c.until_ms < before_ms, PASSED.c.state == int(State.PENDING)
        keys = snapshot.connection.scalars(select(PASSED.c.key).where(is_kept, *is_expired))
        for key in set(map(decode_key, keys)) - self._reported:
            log.error(
                "a message is kept undelivered, as its payment may be in a gap in the books",
                payment=key.id.hex(),
                bank=key.bank,
            )
            self._reported.add(key)
        return is_kept
