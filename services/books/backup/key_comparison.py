"""Compares the ids in the store with the keys and the erasure log, a page at a time.

Only the differences are kept in memory. Other processes may write meanwhile: a key is created
before its records, and an erasure is logged as its key is destroyed, so reading in that order never
reports a key as missing.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Collection, Sequence
from contextlib import nullcontext
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final, TypeVar

from sqlalchemy import Column, ColumnElement, Connection, Row, func, select, tuple_

from tallystick.common.background_pace import BackgroundPace
from tallystick.services.compliance.screening.lists import MISSING_KEYS
from tallystick.services.database.read_snapshot import Books
from tallystick.services.database.store.encryption import decode_person_ids
from tallystick.services.database.tables.alerts import ALERTS
from tallystick.services.database.tables.cases import CASES
from tallystick.services.database.tables.gateway import MESSAGES
from tallystick.services.database.tables.user_data import APPROVALS, NOTES, REFERENCES, WEBHOOKS
from tallystick.services.personal_data.payee_directory import PAYEES
from tallystick.services.personal_data.person_keys import ERASURES, KEYS, PEOPLE, STORES
from tallystick.services.personal_data.tables import ERASED, LINKED_PEOPLE
from tallystick.services.personal_data.vault import PersonId
from tallystick.services.sql.batches import find_present
from tallystick.services.sql.connections import require_primary

T = TypeVar("T")

PAGE_ROWS: Final = 1_000
_INDEXED: Final = *LINKED_PEOPLE, CASES.c.person, ALERTS.c.person
_UNINDEXED: Final = tuple(table.c.people for table in (REFERENCES, NOTES, WEBHOOKS, APPROVALS))


@dataclass(slots=True)
class KeyStoreDifferences:
    """The inconsistencies between the books database and the database of its encryption keys."""

    unfinished_erasures: set[PersonId] = field(default_factory=set)
    """Erased ids whose records or keys still exist."""
    ids_without_key: set[PersonId] = field(default_factory=set)
    """Ids that have records but no key, and no logged erasure."""
    replaces_store: bool = False
    """Whether the keys were in use by another store before this one was created."""
    is_complete: bool = True
    """False if some ids were not compared."""

    def alert_messages(self) -> dict[str, str]:
        """Return an alert message for each kind of difference."""
        messages = {}
        if self.unfinished_erasures:
            messages["erasures"] = (
                "The store and the key database are from different moments, or an erasure was"
                " interrupted: data of erased people is present. Run `tallystick personal-data"
                " repair`."
            )
        if self.ids_without_key:
            messages[MISSING_KEYS] = (
                f"The key database lacks {len(self.ids_without_key):,} of the keys that records in"
                " the store require, so no payment is clear. Add them from a newer backup with"
                " `tallystick books restore --keys-only`, or delete these records with `tallystick"
                " personal-data repair --discard-unreadable`."
            )
        if self.replaces_store:
            messages["new store"] = (
                "The store is new, but the key database was used by an earlier store. Its people"
                " and legal holds cannot be found. Restore that store with `tallystick books"
                " restore`, or accept the loss with `tallystick personal-data repair`."
            )
        return messages


async def find_key_store_differences(
    books: Books, *, is_quick: bool = False, pace: BackgroundPace | None = None
) -> KeyStoreDifferences:
    """Return the inconsistencies between the books database and its encryption keys.

    With `is_quick`, check the newest records, which older keys would miss, and one page of each
    other source. The erasure logs are then compared entirely only if their lengths differ.
    With `pace`, rest between the queries.
    """
    with require_primary():
        comparison = _Comparison(books, pace)
        await comparison.check_records(is_quick)
        await comparison.check_erasures(is_quick)
    fingerprint = books.keys.cipher_for_identifiers.fingerprint
    query = select(STORES.c.replaces_another).filter_by(fingerprint=fingerprint)
    replaces_store = await asyncio.to_thread(books.keys.keys.read, lambda keys: keys.scalar(query))
    comparison.differences.replaces_store = bool(replaces_store)
    return comparison.differences


class _Comparison:
    def __init__(self, books: Books, pace: BackgroundPace | None) -> None:
        self._pace = pace
        self._database, self._keys = books.database, books.keys.keys
        self._is_own_log = ERASURES.c.fingerprint == books.keys.cipher_for_identifiers.fingerprint
        self.differences = KeyStoreDifferences()

    async def check_records(self, is_quick: bool) -> None:
        newest = await self._database.read(_read_newest_ids)
        keyless = newest - await self._find(PEOPLE.c.id, newest)
        for column in LINKED_PEOPLE:
            await self._check_keys_exist(await self._find(column, keyless))
        for column in (*_INDEXED, *_UNINDEXED):
            order = list(column.table.primary_key) if column.name == "people" else [column]
            async for ids in self._iter_pages(column, order, column.is_not(None), is_quick):
                await self._check_keys_exist(ids)

    async def check_erasures(self, is_quick: bool) -> None:
        logs = {ERASED.c.person: ERASED.c.person.is_not(None), ERASURES.c.person: self._is_own_log}
        lengths = {
            await self._read(column, partial(_count_rows, condition=condition))
            for column, condition in logs.items()
        }
        is_sampled = is_quick and len(lengths) == 1
        for column, condition in logs.items():
            async for ids in self._iter_pages(column, [column], condition, is_sampled):
                finished = await self._find(ERASURES.c.person, ids)
                finished &= await self._find(ERASED.c.person, ids)
                finished -= await self._find(PEOPLE.c.id, ids)
                self.differences.unfinished_erasures |= ids - finished

    async def _check_keys_exist(self, ids: set[PersonId]) -> None:
        if missing := ids - await self._find(PEOPLE.c.id, ids):
            logged = await self._find(ERASURES.c.person, missing)
            applied = await self._find(ERASED.c.person, missing)
            self.differences.unfinished_erasures |= logged
            self.differences.ids_without_key |= missing - logged - applied

    async def _iter_pages(
        self,
        column: Column[Any],
        order: Sequence[Column[Any]],
        condition: ColumnElement[bool],
        is_sampled: bool,
    ) -> AsyncIterator[set[PersonId]]:
        is_distinct = column is order[0] and not is_sampled  # one id can have millions of rows
        read_page = partial(_read_page, column, order, is_distinct=is_distinct)
        remaining = condition
        while rows := await self._read(column, partial(read_page, remaining)):
            yield _collect_ids(rows)
            if len(rows) < PAGE_ROWS:
                return
            if is_sampled:
                self.differences.is_complete = False
                return
            remaining = condition & (tuple_(*order) < tuple_(*rows[-1][1:]))

    async def _find(self, column: Column[Any], ids: Collection[PersonId]) -> set[PersonId]:
        return await self._read(column, lambda source: find_present(source, column, ids))

    async def _read(self, column: Column[Any], work: Callable[[Connection], T]) -> T:
        """Run `work` on the database that has the column."""
        async with self._pace.step() if self._pace else nullcontext():
            if column.table.metadata is KEYS:
                return await asyncio.to_thread(self._keys.read, work)
            return await self._database.read(work)


def _read_page(
    column: Column[Any],
    order: Sequence[Column[Any]],
    condition: ColumnElement[bool],
    connection: Connection,
    is_distinct: bool = False,
) -> Sequence[Row[Any]]:
    query = select(column.label("ids"), *order).where(condition).limit(PAGE_ROWS)
    if is_distinct:
        query = query.distinct()
    return connection.execute(query.order_by(*(key.desc() for key in order))).all()


def _count_rows(connection: Connection, condition: ColumnElement[bool]) -> int:
    return connection.execute(select(func.count()).where(condition)).scalar_one()


def _collect_ids(rows: Sequence[Row[Any]]) -> set[PersonId]:
    return {person for row in rows for person in decode_person_ids(row[0])}


def _read_newest_ids(connection: Connection) -> set[PersonId]:
    ids: set[PersonId] = set()
    for column in (MESSAGES.c.people, PAYEES.c.person):
        order = list(column.table.primary_key)
        ids |= _collect_ids(_read_page(column, order, column.is_not(None), connection))
    return ids
