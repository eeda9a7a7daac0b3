"""Removes erased people from the fraud service's payment histories.

A person's rows are deleted. In each counterparty's row, a random id replaces theirs, so that the
counterparty's totals do not change. The rows of ledger accounts stay, like the ledger itself.
"""

from collections.abc import Collection, Iterable, Iterator
from os import urandom
from typing import Any, Final

import msgspec
from sqlalchemy import Connection, Row, bindparam, delete, inspect, select, update

from tallystick.services.database.tables.customers import CUSTOMER_PAYMENTS
from tallystick.services.database.tables.fraud import (
    COUNTERPARTY_PREFIX,
    FILES,
    HISTORIES,
    HISTORY_HEADS,
    SNAPSHOT_FILE,
)
from tallystick.services.personal_data.person_keys import ID_BYTES
from tallystick.services.personal_data.tables import ERASED
from tallystick.services.sql.batches import batched
from tallystick.services.sql.statements import read_rows

_PARTY_ROWS: Final = select(HISTORIES).where(
    HISTORIES.c.history == bindparam("number"),
    HISTORIES.c.key.between(bindparam("first"), bindparam("last")),
)
_IS_ROW: Final = HISTORIES.c.history == bindparam("number"), HISTORIES.c.key == bindparam("row")


def erase_histories(connection: Connection, people: Collection[bytes]) -> None:
    """Remove people from every history. Their payments must still name them."""
    inspector = inspect(connection)
    if inspector.has_table(FILES.name):
        connection.execute(delete(FILES).filter_by(name=SNAPSHOT_FILE))
    if not inspector.has_table(HISTORIES.name):
        return
    # A row lists only the recent counterparties.
    counterparties = set(_iter_gateway_counterparties(connection, people))
    # This waits for a running service's write, and tells its next one to call `remove_erased_rows`.
    count_erasure = update(HISTORY_HEADS).values(erasures=HISTORY_HEADS.c.erasures + 1)
    for history in connection.scalars(count_erasure.returning(HISTORY_HEADS.c.number)).all():
        own_keys = [prefix + person for person in people for prefix in (b"", COUNTERPARTY_PREFIX)]
        for row in _iter_party_rows(connection, history, own_keys):
            counterparties.update(_list_counterparties(row.activity))
            _remove_people(connection, history, row.key, row.activity, people)
        for row in _iter_party_rows(connection, history, counterparties):
            _remove_people(connection, history, row.key, row.activity, people)


def remove_erased_rows(
    connection: Connection, history: int, rows: Iterable[tuple[bytes, int, bytes | None]]
) -> None:
    """Remove all erased people from rows that were just written from an older copy."""
    ids_by_row = {
        (key, activity): {
            person
            for party in (key, *_list_counterparties(activity))
            for person in _list_possible_ids(party)
        }
        for key, _, activity in rows
    }
    erased = {
        row.person
        for batch in batched(set[bytes]().union(*ids_by_row.values()))
        for row in read_rows(connection, ERASED, ("person",), batch)
    }
    for (key, activity), ids in ids_by_row.items():
        if people := ids & erased:
            _remove_people(connection, history, key, activity, people)


def _remove_people(
    connection: Connection,
    history: int,
    key: bytes,
    activity: bytes | None,
    people: Collection[bytes],
) -> None:
    row_key = {"number": history, "row": key}
    if any(person in people for person in _list_possible_ids(key)):
        connection.execute(delete(HISTORIES).where(*_IS_ROW), row_key)
    elif activity is not None and any(person in activity for person in people):
        for person in people:
            activity = activity.replace(person, urandom(len(person)))
        connection.execute(update(HISTORIES).where(*_IS_ROW).values(activity=activity), row_key)


def _list_possible_ids(key: bytes) -> tuple[bytes, bytes]:
    """Return the id that a key has if it is a customer's, and if it is a counterparty's."""
    return key[:ID_BYTES], key.removeprefix(COUNTERPARTY_PREFIX)[:ID_BYTES]


def _list_counterparties(activity: bytes | None) -> list[bytes]:
    """Return the parties in an encoded `AccountActivity`, which are the binary keys of its maps."""
    fields = msgspec.msgpack.decode(activity) if activity else ()
    maps = (field for field in fields if isinstance(field, dict))
    return [key for mapping in maps for key in mapping if isinstance(key, bytes)]


def _iter_party_rows(
    connection: Connection, history: int, parties: Iterable[bytes]
) -> Iterator[Row[*tuple[Any, ...]]]:
    for party in parties:
        bounds = {"number": history, "first": party, "last": party + b"\xff"}
        yield from connection.execute(_PARTY_ROWS, bounds).all()


def _iter_gateway_counterparties(
    connection: Connection, people: Collection[bytes]
) -> Iterator[bytes]:
    columns = CUSTOMER_PAYMENTS.c
    others = select(columns.counterparty).where(columns.person.in_(people)).distinct()
    for counterparty in filter(None, connection.scalars(others).all()):
        yield COUNTERPARTY_PREFIX + counterparty
    customers = select(columns.person, columns.account).where(columns.counterparty.in_(people))
    for row in connection.execute(customers.distinct()).all():
        yield from filter(None, row)
