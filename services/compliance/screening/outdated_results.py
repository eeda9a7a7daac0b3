"""Discards the screening results of unsettled payments when the clearances behind them end.

A result does not record which clearances it relied on, so all of them are discarded.
"""

from typing import Final

from sqlalchemy import Connection, func, select, update

from tallystick.services.database.tables.gateway import ANSWERS, MESSAGES
from tallystick.services.database.tables.screening import REQUESTS
from tallystick.services.sql.changes import Topic, change_rows

_PAYMENT_ID: Final = func.substr(REQUESTS.c.key, 21, 32)
"""The payment id in a request's key, as `requests.split_request_key` returns it."""
_SETTLEMENT: Final = (
    select(ANSWERS.c.id)
    .join_from(MESSAGES, ANSWERS, ANSWERS.c.message == MESSAGES.c.number)
    .where(MESSAGES.c.key == _PAYMENT_ID, ANSWERS.c.status == "ACSC")
)
UPDATE_UNSETTLED: Final = update(REQUESTS).filter_by(commitment=None).where(~_SETTLEMENT.exists())
"""A settled payment keeps its request for days, but no decision about it remains to be made."""


def outdate_results(connection: Connection, bank: int) -> None:
    """Have each of a bank's unsettled payments screened again before it can be refunded.

    This scans all requests, so call it only when a clearance ends.
    """
    has_result = REQUESTS.c.bank == bank, REQUESTS.c.lists.is_not(None)
    statement = UPDATE_UNSETTLED.where(*has_result)
    change_rows(connection, Topic.SCREENED, statement.values(lists=None))
