"""Makes the gateway decide again about the payments whose statuses depend on a hit."""

from sqlalchemy import Connection, select, update

from tallystick.network.proofs.uetr_ids import list_attempt_ids
from tallystick.services.database.tables.gateway import MESSAGES, State
from tallystick.services.database.tables.screening import BLOCKED
from tallystick.services.sql.batches import batched


def wake_gateway_messages(connection: Connection, hit_id: bytes, now_ms: int) -> None:
    """Make the open messages of a hit's payments due. Call it in the transaction of the decision.

    It also locks those that are due anyway, so that the gateway cannot suspend one unaware.
    """
    payment_ids = connection.scalars(select(BLOCKED.c.payment).filter_by(hit=hit_id)).all()
    keys = {key for payment_id in payment_ids for key in list_attempt_ids(payment_id)}
    is_open = MESSAGES.c.state.in_((int(State.RELEASED), int(State.SIGNED)))
    query = select(MESSAGES.c.number).where(is_open)
    numbers = [
        number
        for batch in batched(keys)
        for number in connection.scalars(query.where(MESSAGES.c.key.in_(batch)))
    ]
    for group in batched(sorted(numbers)):  # the gateway locks rows in the same order
        lock = query.where(MESSAGES.c.number.in_(group)).order_by(MESSAGES.c.number)
        locked = connection.scalars(lock.with_for_update()).all()
        connection.execute(
            update(MESSAGES).where(MESSAGES.c.number.in_(locked)).values(due_ms=now_ms)
        )
