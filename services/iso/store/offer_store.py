"""Stores the instant payments that other banks have offered, with the hub's answers.

Each change is a compare-and-set, so the first answer and the first final status win on any
instance. A row has no personal data and outlives its message, so that a rejection is permanent.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from sqlalchemy import ColumnElement, Connection, insert, select, update

from tallystick.services.books.database.cursor import decode_position
from tallystick.services.books.database.read_snapshot import ReadSnapshot
from tallystick.services.iso.messages.instant_terms import ANSWER_MARGIN_MS
from tallystick.services.iso.messages.payment_status import REJECTED
from tallystick.services.iso.store.interbank_store import Key, Side, State, decode_key
from tallystick.services.iso.store.interbank_tables import IS_OPEN_OFFER, OFFERS, PASSED
from tallystick.services.iso.store.outbox_store import OutboxEntry
from tallystick.services.personal_data.person_keys import KEY_LIST, batched


class Offer(NamedTuple):
    """A row of `interbank_tables.OFFERS`."""

    key: Key
    uetr: str
    deadline_ms: int
    answered_ms: int | None = None
    refusal: str | None = None
    status: str | None = None
    ended_ms: int | None = None
    indexed_height: int = 0

    @property
    def is_unanswered(self) -> bool:
        """Whether nothing is on record, so that a payment needs proof of its acceptance."""
        return self.answered_ms is None and not (self.refusal or self.status)


class OpenOffer(NamedTuple):
    """An offer without a status, and the ids by which an answer can name it."""

    key: Key
    uetr: str
    transaction_token: bytes
    end_to_end_token: bytes


_BY_KEYS: Final = select(OFFERS).where(OFFERS.c.key.in_(KEY_LIST))
_WITH_MESSAGES: Final = OFFERS.outerjoin(PASSED, PASSED.c.key == OFFERS.c.key)
_UPDATE: Final = update(OFFERS).where(OFFERS.c.key.in_(KEY_LIST), IS_OPEN_OFFER)
_UPDATE_UNANSWERED: Final = update(OFFERS).filter_by(answered_ms=None, refusal=None, status=None)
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


def record_answer(
    connection: Connection, keys: Sequence[Key], refusal: str | None, now_ms: int
) -> list[Offer]:
    """Record one answer for those of these offers that still await one, and return them."""
    statement = _UPDATE.filter_by(answered_ms=None, status=None)
    statement = statement.where(OFFERS.c.deadline_ms >= now_ms + ANSWER_MARGIN_MS)
    values = {"keys": [key.raw for key in keys], "answered_ms": now_ms, "refusal": refusal}
    rows = connection.execute(statement.returning(OFFERS), values)
    return [Offer(decode_key(raw), *fields) for raw, *fields in rows]


def record_status(
    connection: Connection, keys: Sequence[Key], status: str | None, ended_ms: int | None
) -> list[Offer]:
    """Give a status to those of these offers that are open and lack it, and return them. Without a
    status, only end them.
    """
    statement = _UPDATE.values(ended_ms=ended_ms)
    if status is not None:
        statement = statement.where(OFFERS.c.status.is_distinct_from(status)).values(status=status)
    rows = connection.execute(statement.returning(OFFERS), {"keys": [key.raw for key in keys]})
    return [Offer(decode_key(raw), *values) for raw, *values in rows]


def end_unanswered_offers(connection: Connection, keys: Iterable[Key], now_ms: int) -> list[Key]:
    """End those of these offers that are still unanswered, without a status, and return them."""
    statement = _UPDATE_UNANSWERED.where(OFFERS.c.key.in_([key.raw for key in keys]))
    statement = statement.values(ended_ms=now_ms).returning(OFFERS.c.key)
    return list(map(decode_key, connection.scalars(statement)))


def restore_acceptance(connection: Connection, key: Key, accepted_ms: int, until_ms: int) -> bool:
    """Accept an unanswered offer, and return whether its message now awaits delivery."""
    offer = _UPDATE_UNANSWERED.where(OFFERS.c.key == key.raw, OFFERS.c.deadline_ms >= accepted_ms)
    if not connection.execute(offer.values(answered_ms=accepted_ms, ended_ms=None)).rowcount:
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
        if offer.refusal or offer.status == REJECTED or times_ms[position] > offer.deadline_ms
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
