"""Detects a resent pain.001 file whose payment orders have no UETR and were stored by an earlier
software version, which derived their keys differently.

The keys of those orders depend on the initiating party, which can differ when a file is resent. An
index (`LEGACY_ORDERS`) therefore finds them by debited account, `MsgId` and position. No new
order is accepted under an account and `MsgId` that the index contains.
"""

import asyncio
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import replace

import structlog
from sqlalchemy import Connection, bindparam, delete, func, select, update

from tallystick.network.iso20022.messages import Message
from tallystick.network.iso20022.values import Initiation
from tallystick.services.database.tables.gateway import LEGACY_ORDERS
from tallystick.services.iso.messages.message_ids import (
    deduplication_hash,
    derive_file_key,
    derive_legacy_key,
    get_uetr,
)
from tallystick.services.iso.store import message_store
from tallystick.services.iso.store.order_files import MessagesByKey
from tallystick.services.iso.store.stored_messages import NewMessage, decrypt_messages
from tallystick.services.personal_data.vault import Vault
from tallystick.services.sql.connections import Database

_Location = tuple[bytes, int]
"""An order's file key (`message_ids.derive_file_key`) and its position in the file."""

log = structlog.get_logger("iso")


async def index_legacy_orders(database: Database, vault: Vault) -> None:
    """Index the payment orders that earlier software versions stored, so that resent files can be
    detected.

    The database migration lists the orders to index. Each batch is committed separately, so an
    interrupted run continues where it stopped. An order that has been erased cannot be indexed.
    """
    count = 0
    while keys := await database.read(_fetch_unindexed_keys):
        if not count:
            log.info("indexing the customer orders that an earlier release stored")
        rows = await database.read(message_store.find_messages, keys)
        encrypted = [(row.people, row.sealed) for row in rows.values()]
        messages = await asyncio.to_thread(decrypt_messages, vault, encrypted)
        # A row under any other key has a UETR, or was rejected as a duplicate and never paid.
        locations = {
            key: (derive_file_key(message), message.order)
            for key, message in zip(rows, messages, strict=True)
            if message is not None and message.order and key == derive_legacy_key(message)
        }
        await database.write_durably(_write_index, keys, locations)
        count += len(keys)
    if count:
        log.info("indexed the customer orders of an earlier release", messages=count)


class LegacyOrders:
    """Detects which payment orders in an incoming file were already stored by an earlier software
    version.
    """

    def __init__(
        self, database: Database, load_stored: Callable[[Iterable[bytes]], Awaitable[MessagesByKey]]
    ) -> None:
        """Set up the matching. `load_stored_range` returns the stored messages that have the given
        keys.
        """
        self._database = database
        self._load_stored = load_stored
        self._sizes: dict[bytes, int] = {}
        """The number of indexed positions, by file key. Files without any are omitted."""
        self._matched = Counter[bytes]()
        self._changed: set[bytes] = set()
        """The keys of indexed files for which the incoming file has an order that is not stored."""

    async def apply_legacy_keys(
        self, new_rows: Sequence[NewMessage], messages: Sequence[Message]
    ) -> tuple[list[NewMessage], Message | None]:
        """Look up the next batch of the file's payment orders among those that an earlier software
        version stored, and give each match its old database key.

        Returns:
            The rows, with the legacy key for each order that is stored under one, and the first
            summary (`order_files.add_file_summaries`) whose orders differ from the stored ones.
        """
        rows = list(new_rows)
        file_keys = {
            index: derive_file_key(message)
            for index, message in enumerate(messages)
            if isinstance(message.content, Initiation)
        }
        if unseen := set(file_keys.values()) - self._sizes.keys():
            self._sizes |= await self._database.read(_count_orders_by_file, unseen)
        locations = {
            index: (file_key, messages[index].order)
            for index, file_key in file_keys.items()
            if file_key in self._sizes
        }
        if not locations:
            return rows, None
        indexed = await self._database.read(_fetch_keys_by_location, list(locations.values()))
        stored = await self._load_stored(
            key
            for index, location in locations.items()
            for key in (rows[index].key, *indexed.get(location, ()))
        )
        for index, (file_key, position) in locations.items():
            message = messages[index]
            if not position:
                matched_count = self._matched.pop(file_key, 0)
                if matched_count < self._sizes[file_key] or file_key in self._changed:
                    return rows, message
            elif key := _find_matching_key(message, indexed.get((file_key, position), ()), stored):
                self._matched[file_key] += 1
                rows[index] = replace(rows[index], key=key)
            elif get_uetr(message) is None or rows[index].key not in stored:
                self._changed.add(file_key)
        return rows, None


def _find_matching_key(
    order: Message, keys: Iterable[bytes], stored: MessagesByKey
) -> bytes | None:
    """Return the first candidate key whose stored message is the same as this payment order, or
    None.
    """
    order_hash = deduplication_hash(order)
    return next(
        (key for key in keys if key in stored and deduplication_hash(stored[key][1]) == order_hash),
        None,
    )


def _fetch_unindexed_keys(connection: Connection) -> list[bytes]:
    query = select(LEGACY_ORDERS.c.key).where(LEGACY_ORDERS.c.file_key.is_(None))
    return list(connection.scalars(query.limit(message_store.KEYS_PER_QUERY_MAX)))


def _write_index(
    connection: Connection, keys: Sequence[bytes], locations: Mapping[bytes, _Location]
) -> None:
    """Record the file and position of each legacy payment order in the index. Remove the given keys
    that have no such location.
    """
    rows = [
        {"of": key, "file": file_key, "at": position}
        for key, (file_key, position) in locations.items()
    ]
    if rows:
        statement = update(LEGACY_ORDERS).where(LEGACY_ORDERS.c.key == bindparam("of"))
        connection.execute(
            statement.values(file_key=bindparam("file"), position=bindparam("at")), rows
        )
    unlocated_keys = [key for key in keys if key not in locations]
    connection.execute(delete(LEGACY_ORDERS).where(LEGACY_ORDERS.c.key.in_(unlocated_keys)))


def _count_orders_by_file(connection: Connection, file_keys: Collection[bytes]) -> dict[bytes, int]:
    columns = LEGACY_ORDERS.c
    query = select(columns.file_key, func.count(columns.position.distinct()))
    rows = connection.execute(
        query.where(columns.file_key.in_(file_keys)).group_by(columns.file_key)
    )
    return dict(rows.all())


def _fetch_keys_by_location(
    connection: Connection, locations: Sequence[_Location]
) -> dict[_Location, list[bytes]]:
    """Return the database keys of the legacy payment orders at these file positions.

    A position can have several keys, because the key depended on the initiating party.
    """
    columns = LEGACY_ORDERS.c
    positions = [position for _, position in locations if position]
    keys_by_location: dict[_Location, list[bytes]] = defaultdict(list)
    query = select(columns.file_key, columns.position, columns.key).where(
        columns.file_key.in_({file_key for file_key, _ in locations}),
        columns.position.between(min(positions, default=0), max(positions, default=0)),
    )
    for file_key, position, key in connection.execute(query.order_by(columns.key)):
        keys_by_location[file_key, position].append(key)
    return keys_by_location
