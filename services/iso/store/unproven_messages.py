"""Tracks the messages whose evidence is lost, and records an operator's resolution of each.

A resolution is only evidence, and the weakest kind: `status.comparison` still decides the status.
"""

from collections.abc import Sequence
from typing import Final

from sqlalchemy import Connection, case, func, select, update

from tallystick.network.iso20022.messages import Message
from tallystick.network.proofs.uetr_ids import derive_attempt_id
from tallystick.network.wire.errors import bad_field_error
from tallystick.services.database.store.access_log import (
    OPERATOR_AUTHOR,
    Access,
    AccessAction,
    append_access_log_entry,
)
from tallystick.services.database.tables.gateway import ANSWERS, MESSAGES, State
from tallystick.services.iso.messages.message_ids import derive_message_key, response_message_id
from tallystick.services.iso.messages.payment_status import DUPLICATE_UETR, REJECTED
from tallystick.services.iso.store.message_numbers import get_row_number, is_message
from tallystick.services.iso.store.message_store import MessageRow, find_messages
from tallystick.services.iso.store.store_ownership import owner

BACKLOG_MS_MAX: Final = 7 * 86_400_000
"""How long the worker looks for a message's evidence. After that, it awaits a resolution."""
BACKOFF_DIVISOR: Final = 10
"""Each recheck is postponed by how long the message has been unproven, divided by this."""
LISTED_MAX: Final = 1_000
"""Maximum number of messages in one listing."""

_IS_UNRESOLVED: Final = MESSAGES.c.is_resolved_as_paid.is_(None)
_IS_OPEN: Final = MESSAGES.c.state != int(State.ENDED)


def record_unproven(
    connection: Connection, payments: Sequence[tuple[MessageRow, Message]], now_ms: int
) -> None:
    """List messages for the operator, and postpone or end their rechecks."""
    ids = {row.number: derive_message_key(message) for row, message in payments}
    since_ms = func.coalesce(MESSAGES.c.unproven_ms, now_ms)
    age_ms = now_ms - since_ms
    due_ms = case((age_ms < BACKLOG_MS_MAX, MESSAGES.c.due_ms + age_ms // BACKOFF_DIVISOR))
    for number, id_ in sorted(ids.items()):
        statement = update(MESSAGES).where(is_message(number), _IS_OPEN, _IS_UNRESOLVED)
        connection.execute(statement.values(unproven_id=id_, unproven_ms=since_ms, due_ms=due_ms))


def list_unresolved_messages(connection: Connection, ids: Sequence[bytes] = ()) -> list[MessageRow]:
    """Return the oldest messages that await a resolution.

    With `ids`, return those of these payments, or else their messages that have ended with AM05.
    """
    has_id = MESSAGES.c.unproven_id.in_(ids) if ids else MESSAGES.c.unproven_id.is_not(None)
    query = select(MESSAGES.c.key).where(_IS_UNRESOLVED)
    oldest = query.where(has_id, _IS_OPEN).order_by(MESSAGES.c.unproven_ms).limit(LISTED_MAX)
    if not (keys := connection.scalars(oldest).all()):
        response_ids = [response_message_id(id_, REJECTED + DUPLICATE_UETR) for id_ in ids]
        duplicates = select(ANSWERS.c.message).where(ANSWERS.c.id.in_(response_ids))
        keys = connection.scalars(query.where(MESSAGES.c.number.in_(duplicates))).all()
    return sorted(find_messages(connection, keys).values(), key=lambda row: row.number)


def list_unpaid_messages(connection: Connection, first_id: bytes) -> list[MessageRow]:
    """Return the messages of a payment that an operator has resolved as not paid."""
    query = select(MESSAGES.c.key).filter_by(unproven_id=first_id, is_resolved_as_paid=False)
    keys = connection.scalars(query.limit(LISTED_MAX)).all()
    return list(find_messages(connection, keys).values())


def record_resolution(
    connection: Connection, row: MessageRow, is_paid: bool, now_ms: int, has_id_failed: bool = False
) -> None:
    """Record whether a message was paid, and make it and the others with its id due.

    The same transaction appends the resolution to the bank's access log. With `has_id_failed`, the
    message cannot get another's ACSC, so both may be resolved as paid under a later attempt.

    Raises:
        Refused: It is resolved already, or another message with its id is resolved as paid.
    """
    id_ = connection.scalar(select(MESSAGES.c.unproven_id).where(is_message(row.number)))
    id_ = id_ or derive_attempt_id(row.key, 1)
    _log_resolution(connection, row, id_, is_paid, now_ms)  # writers lock the log before any row
    rivals = select(MESSAGES.c.is_resolved_as_paid).where(MESSAGES.c.unproven_id == id_)
    resolutions = connection.scalars(rivals.order_by(MESSAGES.c.number).with_for_update()).all()
    if is_paid and any(resolutions) and not has_id_failed:
        raise bad_field_error("another message with this UETR is already resolved as paid")
    statement = update(MESSAGES).where(is_message(row.number), _IS_UNRESOLVED)
    statement = statement.values(unproven_id=id_, is_resolved_as_paid=is_paid)
    if not connection.execute(statement).rowcount:
        raise bad_field_error("the message has just been resolved or erased")
    waiting = update(MESSAGES).where(MESSAGES.c.unproven_id == id_, _IS_OPEN)
    connection.execute(waiting.values(unproven_ms=now_ms, due_ms=now_ms))


def _log_resolution(
    connection: Connection, row: MessageRow, id_: bytes, is_paid: bool, now_ms: int
) -> None:
    if (gateway := owner(connection)) is None:
        raise bad_field_error("the store belongs to no bank yet; start the gateway first")
    outcome = "paid" if is_paid else "not paid"
    subject = f"payment {id_.hex()}, message {get_row_number(row.number)}: resolved as {outcome}"
    access = Access(gateway.bank, now_ms, OPERATOR_AUTHOR, AccessAction.DECISION, subject)
    append_access_log_entry(connection, access)
