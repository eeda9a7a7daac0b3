"""Stores the pages of a requested report one at a time, and deletes them when they expire.

A page is first a *draft*: a response with a random id and the complement of its request's row
number, which no reader finds. One transaction turns an attempt's drafts into the final responses.
A hub therefore never gets pages of two attempts, which can differ in an intraday report. Both forms
have the same size, so neither database writes a page twice.
"""

from collections.abc import Mapping, Sequence
from typing import Final

from sqlalchemy import Connection, bindparam, delete, exists, insert, select, update

from tallystick.services.database.tables.gateway import ANSWERS, IS_REPORT, MESSAGES, OUTBOX, State
from tallystick.services.iso.store import message_store
from tallystick.services.iso.store.message_numbers import get_row_number, is_message
from tallystick.services.iso.store.message_store import MessageRow
from tallystick.services.sql.batches import batched

REPORT_REQUEST: Final = "camt.060"
REPORT_STATUS: Final = "RPRT"
EXPIRED_MAX: Final = 500
"""Maximum number of pages that one search for expired reports selects."""

_PAGES: Final = ANSWERS.alias("pages")
_IS_UNACKNOWLEDGED: Final = exists().where(
    _PAGES.c.message == ANSWERS.c.message, OUTBOX.c.id == "out/" + _PAGES.c.id
)


def split_off_requests(rows: Sequence[MessageRow]) -> list[list[MessageRow]]:
    """Give the report requests among these messages their own batch, which can take minutes."""
    requests = [row for row in rows if row.name.startswith(REPORT_REQUEST)]
    others = [row for row in rows if not row.name.startswith(REPORT_REQUEST)]
    return [batch for batch in (others, requests) if batch]


def add_draft(
    connection: Connection, draft_id: str, number: int, sealed: bytes, now_ms: int
) -> None:
    """Store an encrypted page for the request with this message number."""
    page = {"id": draft_id, "message": ~get_row_number(number), "sealed": sealed}
    connection.execute(
        insert(ANSWERS), page | {"status": REPORT_STATUS, "made_ms": now_ms, "staged": 0}
    )


def delete_drafts(connection: Connection, draft_ids: Sequence[str]) -> None:
    """Delete those of these drafts that have not been published."""
    for batch in batched(draft_ids):
        connection.execute(delete(ANSWERS).where(ANSWERS.c.id.in_(batch)))


def publish_drafts(connection: Connection, number: int, final_ids: Mapping[str, str]) -> bool:
    """Give drafts their final ids and complete the request. Return False if it is no longer open.

    Raises:
        MessageLost: A database failover has lost a draft.
    """
    request = select(MESSAGES.c.state).where(is_message(number)).with_for_update()
    if connection.scalar(request) != State.RELEASED:
        return False
    rename = update(ANSWERS).where(ANSWERS.c.id == bindparam("draft"))
    for draft_id, final_id in final_ids.items():
        values = {"draft": draft_id, "id": final_id, "message": get_row_number(number)}
        if not connection.execute(rename, values).rowcount:
            raise message_store.MessageLost("a page of a report was lost; it is generated again")
    message_store.mark_complete(connection, [number])
    return True


def list_expired_reports(connection: Connection, before_ms: int) -> set[int]:
    """Return the `message` of some reports and drafts that are older, and have left the outbox."""
    query = select(ANSWERS.c.message).where(IS_REPORT, ANSWERS.c.made_ms < before_ms)
    query = query.where(~_IS_UNACKNOWLEDGED).order_by(ANSWERS.c.made_ms).limit(EXPIRED_MAX)
    return set(connection.scalars(query))


def delete_expired_report(connection: Connection, row_number: int, before_ms: int) -> None:
    """Delete a report with its request, so that a resent request is answered again.

    The conditions are checked again, because the row number may belong to a payment by now.
    """
    is_expired = ANSWERS.c.message == row_number, IS_REPORT, ANSWERS.c.made_ms < before_ms
    if connection.execute(delete(ANSWERS).where(*is_expired, ~_IS_UNACKNOWLEDGED)).rowcount:
        keys = connection.scalars(select(MESSAGES.c.key).filter_by(number=row_number))
        message_store.delete_messages(connection, keys.all())
