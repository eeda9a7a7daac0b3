"""Stores everything that must be durable before payments are submitted, in one transaction."""

from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple

from sqlalchemy import Connection, select

from tallystick.services.compliance.screening.requests import outgoing_request_key
from tallystick.services.database.store.customer_payments import add_customer_payments
from tallystick.services.database.tables.screening import REQUESTS
from tallystick.services.iso.payment.routed_payment import RoutedPayment
from tallystick.services.iso.payment.waiting_capacity import WaitingCapacity
from tallystick.services.iso.screening.screener import MessageScreening
from tallystick.services.iso.store import interbank_store, message_store


class StoredPayments(NamedTuple):
    """The result of `store_signed`."""

    refused: set[int]
    """The numbers of the messages that must not be submitted."""
    excess: set[int]
    """Those of them that found no place under the ledger's caps. They stay unsigned."""
    request_keys: list[bytes]


def store_signed(
    connection: Connection,
    capacity: WaitingCapacity,
    screening: MessageScreening,
    payer: bytes,
    payments: Sequence[RoutedPayment],
    signed: Mapping[int, bytes],
    postponed_ids: Collection[bytes],
) -> StoredPayments:
    """Store the payments' customers, evidence, screening requests and signed transactions.

    All instances share the lock of the places, so it is taken last. A payment that does not fit
    keeps its other records, like one whose message could not be delivered.
    """
    open_ids = message_store.lock_unsigned_messages(connection, (item.row.key for item in payments))
    payments = [payment for payment in payments if payment.row.key in open_ids]
    keys = store_records(connection, screening, payer, payments, postponed_ids)
    payable = [payment for payment in payments if payment.row.number in signed]
    excess = capacity.take_places(connection, payable)
    placed_ids = [payment.row.key for payment in payable if payment.row.number not in excess]
    refused = message_store.store_signed(connection, signed, placed_ids)
    return StoredPayments(refused, excess, keys)


def store_records(
    connection: Connection,
    screening: MessageScreening,
    payer: bytes,
    payments: Sequence[RoutedPayment],
    postponed_ids: Collection[bytes] = (),
) -> list[bytes]:
    """Store the payments' customers, evidence and screening requests, and return those keys."""
    until_ms = max((payment.until_ms for payment in payments), default=0)
    add_customer_payments(connection, [item.customer for item in payments if item.customer])
    interbank_store.upsert_rows(connection, [item.evidence for item in payments if item.evidence])
    ids_by_key = {outgoing_request_key(payer, id_): id_ for id_ in postponed_ids}
    requested_ids = set()
    if ids_by_key:  # a message that will be sent again keeps its request
        query = select(REQUESTS.c.key).where(REQUESTS.c.key.in_(ids_by_key))
        requested_ids = {ids_by_key[key] for key in connection.scalars(query)}
    messages = [
        (payment.row, payment.message)
        for payment in payments
        if not payment.needs_approval and payment.row.key not in requested_ids
    ]
    unapproved = [(item.row, item.message) for item in payments if item.needs_approval]
    screening.add_attempts(connection, payer, unapproved)
    originals = {item.row.key: item.route.original_parties for item in payments}
    return screening.add_outgoing_requests(connection, payer, messages, until_ms, originals)
