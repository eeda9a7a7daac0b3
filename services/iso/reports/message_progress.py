"""Reads when the gateway received, passed on and answered a payment's message."""

from collections.abc import Collection
from typing import Any, Final

from sqlalchemy import Connection, Row, select

from tallystick.services.compliance.stops.gates import find_stopped_credits
from tallystick.services.database.payment_messages import (
    Delivery,
    MessageKey,
    MessageProgress,
)
from tallystick.services.database.tables.gateway import ANSWERS, MESSAGES
from tallystick.services.database.tables.interbank import PASSED
from tallystick.services.iso.store.interbank_store import Key, Side, State, decode_row
from tallystick.services.iso.store.message_store import INTERIM_STATUSES

_DELIVERIES: Final = {
    State.PENDING: Delivery.DUE,
    State.READY: Delivery.DUE,
    State.QUEUED: Delivery.DUE,
    State.ENDED: Delivery.DONE,
}
"""A message in any other state is withheld."""


def read_message_progress(
    connection: Connection, bank: int, paying_account: bytes, payments: Collection[MessageKey]
) -> dict[MessageKey, MessageProgress]:
    """Return the progress of at most one page of payments. Erased messages have none."""
    payments_by_key = {
        _build_interbank_key(bank, payment).raw: payment
        for payment in payments
        if bank in (payment.payer_bank, payment.payee_bank)
    }
    query = select(PASSED).where(PASSED.c.key.in_(sorted(payments_by_key)))
    exchanged_rows = {
        payments_by_key[row.key]: row
        for row in connection.execute(query)
        if row.root == payments_by_key[row.key].commitment
    }
    progress = {}
    for payment in payments:
        row = exchanged_rows.get(payment)
        if payment.payer == paying_account:
            if (outgoing := _read_outgoing(connection, payment.id, row)) is not None:
                progress[payment] = outgoing
        elif row is not None and payment.payer_bank != bank:
            delivery = _DELIVERIES.get(row.state, Delivery.WITHHELD)
            has_no_delivery = delivery is Delivery.DONE and row.delivered_ms is None
            if has_no_delivery and _is_credited_by_hand(connection, bank, payment):
                delivery = Delivery.SUPERSEDED
            received_ms = decode_row(row).acknowledgement.taken_ms
            progress[payment] = MessageProgress(
                received_ms, delivery, row.delivered_ms, screened_ms=row.screened_ms
            )
    return progress


def _is_credited_by_hand(connection: Connection, bank: int, payment: MessageKey) -> bool:
    stopped = find_stopped_credits(connection, bank, [payment.id])
    return any(item.is_manual for item in stopped.get((payment.payer, payment.id), ()))


def _build_interbank_key(bank: int, payment: MessageKey) -> Key:
    if payment.payer_bank == bank:
        return Key(Side.SENT, payment.payee_bank or 0, payment.id)
    return Key(Side.RECEIVED, payment.payer_bank or 0, payment.id)


def _read_outgoing(
    connection: Connection, payment_id: bytes, exchanged_row: Row[Any] | None
) -> MessageProgress | None:
    query = select(MESSAGES.c.number, MESSAGES.c.came_ms).where(MESSAGES.c.key == payment_id)
    message = connection.execute(query).first()
    if message is None:
        return None
    responses = select(ANSWERS.c.status, ANSWERS.c.made_ms).where(
        ANSWERS.c.message == message.number, ANSWERS.c.status.not_in(INTERIM_STATUSES)
    )
    response = connection.execute(responses.order_by(ANSWERS.c.made_ms).limit(1)).first()
    return MessageProgress(
        received_ms=message.came_ms,
        delivery=None,
        delivered_ms=None
        if exchanged_row is None
        else decode_row(exchanged_row).acknowledgement.taken_ms,
        reported=None if response is None else (response.status, response.made_ms),
    )
