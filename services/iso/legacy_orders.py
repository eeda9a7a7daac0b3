"""Detects a resent pain.001 file whose payment orders have no UETR and were stored by an earlier
software version, which derived their keys differently.

The keys of those orders depend on the initiating party, which can differ when a file is resent. An
index (`tables.LEGACY_ORDERS`) therefore finds them by debited account, `MsgId` and position. No new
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
from tallystick.services.books.database import Database
from tallystick.services.iso import store
from tallystick.services.iso.message_ids import duplicate_hash, file_key_of, legacy_key_of, uetr_in
from tallystick.services.iso.order_files import Known
from tallystick.services.iso.stored_messages import New, unsealed
from tallystick.services.iso.tables import LEGACY_ORDERS
from tallystick.services.personal_data.vault import Vault

_Location = tuple[bytes, int]
"""An order's file key (`message_ids.file_key_of`) and its position in the file."""

log = structlog.get_logger("iso")


async def index_legacy_orders(database: Database, vault: Vault) -> None:
    """Index the payment orders that earlier software versions stored, so that resent files can be
    detected.

    The database migration lists the orders to index. Each batch is committed separately, so an
    interrupted run continues where it stopped. An order that has been erased cannot be indexed.
    """
    count = 0
    while keys := await database.read(_unindexed):
        if not count:
            log.info("indexing the customer orders that an earlier release stored")
        rows = await database.read(store.found, keys)
        pairs = [(row.people, row.sealed) for row in rows.values()]
        messages = await asyncio.to_thread(unsealed, vault, pairs)
        # A row under any other key has a UETR, or was rejected as a duplicate and never paid.
        locations = {
            key: (file_key_of(message), message.order)
            for key, message in zip(rows, messages, strict=True)
            if message is not None and message.order and key == legacy_key_of(message)
        }
        await database.keep(_index, keys, locations)
        count += len(keys)
    if count:
        log.info("indexed the customer orders of an earlier release", messages=count)


class LegacyOrders:
    """Detects which payment orders in an incoming file were already stored by an earlier software
    version.
    """

    def __init__(
        self, database: Database, known: Callable[[Iterable[bytes]], Awaitable[Known]]
    ) -> None:
        """Set up the matching. `known` returns the stored messages that have the given keys."""
        self._database = database
        self._known = known
        self._sizes: dict[bytes, int] = {}
        """The number of indexed positions, by file key. Files without any are omitted."""
        self._matched = Counter[bytes]()
        self._changed: set[bytes] = set()
        """The keys of indexed files for which the incoming file has an order that is not stored."""

    async def rekeyed(
        self, new: Sequence[New], messages: Sequence[Message]
    ) -> tuple[list[New], Message | None]:
        """Look up the next batch of the file's payment orders among those that an earlier software
        version stored, and give each match its old database key.

        Returns:
            The rows, with the legacy key for each order that is stored under one, and the first
            summary (`order_files.with_summaries`) whose orders differ from the stored ones.
        """
        rows = list(new)
        files = {
            at: file_key_of(message)
            for at, message in enumerate(messages)
            if isinstance(message.content, Initiation)
        }
        if unseen := set(files.values()) - self._sizes.keys():
            self._sizes |= await self._database.read(_sizes, unseen)
        locations = {at: (it, messages[at].order) for at, it in files.items() if it in self._sizes}
        if not locations:
            return rows, None
        indexed = await self._database.read(_keys_at, list(locations.values()))
        known = await self._known(
            key for at, it in locations.items() for key in (rows[at].key, *indexed.get(it, ()))
        )
        for at, (file, position) in locations.items():
            message = messages[at]
            if not position:
                if self._matched.pop(file, 0) < self._sizes[file] or file in self._changed:
                    return rows, message
            elif key := _same_order(message, indexed.get((file, position), ()), known):
                self._matched[file] += 1
                rows[at] = replace(rows[at], key=key)
            elif uetr_in(message) is None or rows[at].key not in known:
                self._changed.add(file)
        return rows, None


def _same_order(order: Message, keys: Iterable[bytes], known: Known) -> bytes | None:
    """Return the first candidate key whose stored message is the same as this payment order, or
    None.
    """
    said = duplicate_hash(order)
    return next(
        (key for key in keys if key in known and duplicate_hash(known[key][1]) == said), None
    )


def _unindexed(connection: Connection) -> list[bytes]:
    keys = select(LEGACY_ORDERS.c.key).where(LEGACY_ORDERS.c.file_key.is_(None))
    return list(connection.scalars(keys.limit(store.TOGETHER_MAX)))


def _index(
    connection: Connection, keys: Sequence[bytes], locations: Mapping[bytes, _Location]
) -> None:
    """Record the file and position of each legacy payment order in the index. Remove the given keys
    that have no such location.
    """
    rows = [{"of": key, "file": file, "at": at} for key, (file, at) in locations.items()]
    if rows:
        one = update(LEGACY_ORDERS).where(LEGACY_ORDERS.c.key == bindparam("of"))
        connection.execute(one.values(file_key=bindparam("file"), position=bindparam("at")), rows)
    others = [key for key in keys if key not in locations]
    connection.execute(delete(LEGACY_ORDERS).where(LEGACY_ORDERS.c.key.in_(others)))


def _sizes(connection: Connection, files: Collection[bytes]) -> dict[bytes, int]:
    column = LEGACY_ORDERS.c
    sizes = select(column.file_key, func.count(column.position.distinct()))
    rows = connection.execute(sizes.where(column.file_key.in_(files)).group_by(column.file_key))
    return dict(rows.all())


def _keys_at(
    connection: Connection, locations: Sequence[_Location]
) -> dict[_Location, list[bytes]]:
    """Return the database keys of the legacy payment orders at these file positions.

    A position can have several keys, because the key depended on the initiating party.
    """
    column, positions = LEGACY_ORDERS.c, [position for _, position in locations if position]
    found: dict[_Location, list[bytes]] = defaultdict(list)
    wanted = select(column.file_key, column.position, column.key).where(
        column.file_key.in_({file for file, _ in locations}),
        column.position.between(min(positions, default=0), max(positions, default=0)),
    )
    for file, position, key in connection.execute(wanted.order_by(column.key)):
        found[file, position].append(key)
    return found
