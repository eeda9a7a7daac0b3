"""Stores the instant payments that other banks have offered, with the hub's answers.

Each change applies `advance_offer` under a row lock, so the first answer and the first final status
win on any instance. A row has no personal data and outlives its message, so that a rejection is
permanent.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from sqlalchemy import ColumnElement, Connection, bindparam, insert, select, update

from tallystick.services.database.cursor import decode_position
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.tables.interbank import IS_OPEN_OFFER, OFFERS, PASSED
from tallystick.services.iso.store.interbank_store import Key, Side, State, decode_key
from tallystick.services.iso.store.offer_state import (
    AcceptanceProof,
    Offer,
    OfferEvent,
    advance_offer,
)
from tallystick.services.iso.store.outbox_store import OutboxEntry
from tallystick.services.personal_data.person_keys import KEY_LIST
from tallystick.services.sql.batches import batched


class OpenOffer(NamedTuple):
    """An offer without a status, and the ids by which an answer can name it."""

    key: Key
    uetr: str
    transaction_token: bytes
    end_to_end_token: bytes


_BY_KEYS: Final = select(OFFERS).where(OFFERS.c.key.in_(KEY_LIST))
_WITH_MESSAGES: Final = OFFERS.outerjoin(PASSED, PASSED.c.key == OFFERS.c.key)
_LOCK: Final = _BY_KEYS.order_by(OFFERS.c.key).with_for_update()
_UPDATE: Final = update(OFFERS).where(OFFERS.c.key == bindparam("raw_key"))
_STATE_COLUMNS: Final = "answered_ms", "refusal", "status", "ended_ms"
_UNDECIDED: Final = (
    select(*OFFERS.c["key", "uetr"], *PASSED.c["transaction_token", "end_to_end_token"])
    .select_from(_WITH_MESSAGES)
    .where(IS_OPEN_OFFER, OFFERS.c.status.is_(None))
)


def to_offer_entry(key: Key, status: str | None = None) -> OutboxEntry:
    """Return the outbox entry of an offer, or of one of its statuses."""
    suffix = f"-{status}" if status else ""
    return OutboxEntry("offers", f"{key.id.hex()}-{key.bank}{suffix}", key.raw)


def add_offers(connection: Connection, offers: Sequence[Offer]) -> None:
    """Insert offers, in the transaction that inserts their messages."""
    if rows := [offer._asdict() | {"key": offer.key.raw} for offer in offers]:
        connection.execute(insert(OFFERS), rows)


def fetch_offers(connection: Connection, keys: Iterable[Key]) -> dict[Key, Offer]:
    """Return the offers that have these keys."""
    return {
        decode_key(raw): Offer(decode_key(raw), *values)
        for batch in batched(key.raw for key in keys)
        for raw, *values in connection.execute(_BY_KEYS, {"keys": batch})
    }


def has_offers_from(connection: Connection, bank: int) -> bool:
    """Return whether a bank has ever offered a payment."""
    first, last = (Key(Side.RECEIVED, bank, byte * 32).raw for byte in (b"\0", b"\xff"))
    query = select(OFFERS.c.key).where(OFFERS.c.key.between(first, last))
    return connection.scalar(query.limit(1)) is not None


def list_open_offers(
    connection: Connection, limit: int, *conditions: ColumnElement[bool]
) -> list[Offer]:
    """Return the oldest offers without a final status. Conditions may refer to `PASSED`."""
    query = select(OFFERS).select_from(_WITH_MESSAGES).where(IS_OPEN_OFFER, *conditions)
    rows = connection.execute(query.order_by(OFFERS.c.deadline_ms).limit(limit))
    return [Offer(decode_key(raw), *values) for raw, *values in rows]


def find_undecided(
    connection: Connection, uetrs: Collection[str], tokens: Collection[bytes]
) -> list[OpenOffer]:
    """Return the offers without a status that have one of these UETRs or `TxId` tokens."""
    query = _UNDECIDED.where(OFFERS.c.uetr.in_(uetrs) | PASSED.c.transaction_token.in_(tokens))
    return [OpenOffer(decode_key(raw), *values) for raw, *values in connection.execute(query)]


def apply_events(
    connection: Connection, events: Mapping[Key, OfferEvent], now_ms: int
) -> list[Offer]:
    """Advance each offer by its event, and return those to which the event applied."""
    offers = []
    for batch in batched(sorted(key.raw for key in events)):
        for raw, *values in connection.execute(_LOCK, {"keys": batch}).all():
            key = decode_key(raw)
            if offer := advance_offer(Offer(key, *values), events[key], now_ms):
                offers.append(offer)
    rows = [
        {"raw_key": offer.key.raw} | {name: getattr(offer, name) for name in _STATE_COLUMNS}
        for offer in offers
    ]
    if rows:
        connection.execute(_UPDATE, rows)
    return offers


def restore_acceptance(connection: Connection, key: Key, accepted_ms: int, until_ms: int) -> bool:
    """Accept an unanswered offer, and return whether its message now awaits delivery."""
    if not apply_events(connection, {key: AcceptanceProof(accepted_ms)}, accepted_ms):
        return False
    message = update(PASSED).filter_by(key=key.raw).values(state=State.PENDING, until_ms=until_ms)
    is_undelivered = PASSED.c.state.in_([State.PENDING, State.DISPUTED])
    return bool(connection.execute(message.where(is_undelivered)).rowcount)


def find_breaches(snapshot: ReadSnapshot, offered: Mapping[int, Offer]) -> set[int]:
    """Return the positions of the payments that settled after their offer's deadline, or despite
    its rejection.
    """
    times_ms = read_block_times(snapshot, offered)
    return {
        position
        for position, offer in offered.items()
        if offer.forbids_payment or times_ms[position] > offer.deadline_ms
    }


def read_block_times(snapshot: ReadSnapshot, positions: Collection[int]) -> dict[int, int]:
    """Return the block time of each of these indexed positions."""
    heights = {position: decode_position(position).height for position in positions}
    blocks = snapshot.tables.blocks.c
    query = select(blocks.height, blocks.time_ms)
    times_ms = {
        row.height: row.time_ms
        for batch in batched({*heights.values()})
        for row in snapshot.connection.execute(query.where(blocks.height.in_(batch)))
    }
    return {position: times_ms[height] for position, height in heights.items()}
