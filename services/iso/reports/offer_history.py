"""Describes the offer of an instant payment, for its timeline.

ACSC and ACWP are left out, because the difference would reveal a sanctions hit.
"""

from collections.abc import Iterator
from datetime import UTC, datetime

from sqlalchemy import Connection, select

from tallystick.common.time_units import DAY_MS
from tallystick.network.wire.transactions import Transfer
from tallystick.network.wire.transactions.codec import decode
from tallystick.services.database.payment_messages import MessageEvent, MessageKey
from tallystick.services.database.tables.interbank import HUB_CARDS
from tallystick.services.iso.messages import instant_terms
from tallystick.services.iso.store import interbank_store, message_store, offer_store
from tallystick.services.iso.store.interbank_store import Key, Side
from tallystick.services.iso.store.offer_state import OfferState
from tallystick.services.iso.store.stored_messages import decrypt_messages
from tallystick.services.personal_data.vault import Vault


def iter_offer_events(
    connection: Connection, vault: Vault, bank: int, payment: MessageKey
) -> Iterator[MessageEvent]:
    """Yield the events of an instant payment in either direction, and none for another payment."""
    if payment.payer_bank != bank:
        key = Key(Side.RECEIVED, payment.payer_bank or 0, payment.id)
        for received in interbank_store.fetch_rows(connection, [key]).values():
            yield from iter_incoming_events(connection, received)
    elif row := message_store.find_messages(connection, [payment.id]).get(payment.id):
        (message,) = decrypt_messages(vault, [(row.people, row.sealed)])
        if message and instant_terms.is_instant(message):
            detail = _describe_deadline(instant_terms.read_deadline_ms(message))
            yield MessageEvent(row.came_ms, "Instant payment requested", detail)
            signed = row.signed and decode(row.signed)
            if isinstance(signed, Transfer) and signed.settle_by_ms:
                peers = connection.scalars(select(HUB_CARDS.c.bank))  # a marker names no payee
                keys = [Key(Side.SENT, peer, payment.id) for peer in peers]
                for sent in interbank_store.fetch_rows(connection, keys).values():
                    yield MessageEvent(sent.acknowledgement.taken_ms, "Offer accepted", "")


def iter_incoming_events(
    connection: Connection, row: interbank_store.Row
) -> Iterator[MessageEvent]:
    """Yield the events of another bank's message, if it was an offer."""
    for offer in offer_store.fetch_offers(connection, [row.key]).values():
        detail = _describe_deadline(offer.deadline_ms)
        yield MessageEvent(row.acknowledgement.taken_ms, "Instant payment offered", detail)
        if offer.answered_ms is not None:
            title = "Offer refused" if offer.refusal else "Offer accepted"
            detail = f"Reason {offer.refusal}." if offer.refusal else ""
            yield MessageEvent(offer.answered_ms, title, detail)
        if offer.state is OfferState.REJECTED and offer.ended_ms is not None:
            detail = "" if offer.answered_ms else "Your payment hub did not answer in time."
            yield MessageEvent(offer.ended_ms, "Offer ended with RJCT", detail)


def _describe_deadline(deadline_ms: int | None) -> str:
    if deadline_ms is None:
        return ""
    time = datetime.fromtimestamp(deadline_ms % DAY_MS / 1_000, UTC)  # the year can be any
    return f"Due by {time:%T} UTC."
