"""Lets other services make the gateway decide again about its messages."""

from collections.abc import Iterable

from sqlalchemy import Connection, case, literal, select, update

from tallystick.services.database.tables.gateway import MESSAGES, State
from tallystick.services.personal_data.tables import NUMBER
from tallystick.services.sql.batches import batched


def wake_gateway(connection: Connection, keys: Iterable[bytes], now_ms: int) -> None:
    """Make the open messages with these keys due.

    It also locks those that are due anyway, so that the gateway cannot suspend one unaware.
    """
    is_open = MESSAGES.c.state.in_((int(State.RELEASED), int(State.SIGNED)))
    query = select(MESSAGES.c.number).where(is_open)
    numbers = [
        number
        for batch in batched(keys)
        for number in connection.scalars(query.where(MESSAGES.c.key.in_(batch)))
    ]
    due_ms = case((MESSAGES.c.due_ms < now_ms, MESSAGES.c.due_ms), else_=literal(now_ms, NUMBER))
    for group in batched(sorted(numbers)):  # the gateway locks rows in the same order
        lock = query.where(MESSAGES.c.number.in_(group)).order_by(MESSAGES.c.number)
        locked = connection.scalars(lock.with_for_update()).all()
        connection.execute(
            update(MESSAGES).where(MESSAGES.c.number.in_(locked)).values(due_ms=due_ms)
        )
