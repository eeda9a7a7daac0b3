"""Frees the space of expired activity and of retired histories, one page at a time.

It follows the primary key, because an index on `last_ms` would change with every payment.
"""

from typing import Final

from sqlalchemy import Connection, delete, func, select, update

from tallystick.services.database.tables.fraud import HISTORIES, HISTORY_HEADS, ONLINE_MODELS
from tallystick.services.fraud.features import HISTORY_EXPIRY_MS
from tallystick.services.fraud.history_store.heads import Head, HistoryState

PAGE_SIZE: Final = 2_000
_COLUMNS: Final = HISTORIES.c


def expire_page(connection: Connection, head: Head, after: bytes) -> bytes:
    """Keep only `last_ms` of the expired rows in the page after a key. Return the next `after`."""
    last = _find_page_end(connection, head.number, after)
    statement = update(HISTORIES).filter_by(history=head.number).values(activity=None)
    is_expired = _COLUMNS.last_ms < head.time_ms - HISTORY_EXPIRY_MS, _COLUMNS.activity.is_not(None)
    connection.execute(statement.where(_COLUMNS.key.between(after, last), *is_expired))
    return last


def delete_retired_page(connection: Connection) -> None:
    """Delete a page of a retired history, or its head once it has no rows."""
    query = select(func.min(HISTORY_HEADS.c.number))
    number = connection.scalar(query.where(HISTORY_HEADS.c.state == HistoryState.RETIRED))
    if number is None:
        return
    if last := _find_page_end(connection, number, b""):
        connection.execute(delete(HISTORIES).filter_by(history=number).where(_COLUMNS.key <= last))
    else:
        connection.execute(delete(ONLINE_MODELS).filter_by(history=number))
        connection.execute(delete(HISTORY_HEADS).filter_by(number=number))


def _find_page_end(connection: Connection, history: int, after: bytes) -> bytes:
    keys = select(_COLUMNS.key).filter_by(history=history).where(_COLUMNS.key > after)
    page = keys.order_by(_COLUMNS.key).limit(PAGE_SIZE).subquery()
    return connection.scalar(select(page.c.key).order_by(page.c.key.desc()).limit(1)) or b""
