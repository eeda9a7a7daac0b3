"""Generations: which one the books show, and how one begins, with what the genesis document says.

Not here: filling a new one beside the current one (`services.books.rebuild`).
"""

from typing import Final, NamedTuple

from sqlalchemy import Connection, func, insert, select

from tallystick.contracts.authorization import ROOT_SERIAL, ROOT_TIER
from tallystick.network.wire.errors import OperationalError
from tallystick.network.wire.genesis import Genesis, account_id, chain_of, genesis_hash
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.storage.memory_store import MemoryStore
from tallystick.services.books.projection.address_index import (
    change_keys,
    first_address,
    free_addresses,
    spenders,
)
from tallystick.services.books.projection.bulk_insert import insert_rows
from tallystick.services.books.sql_views import let_analyst_read, make_views
from tallystick.services.books.tables import FORMAT, GENERATIONS, LASTING, Tables, tables_of

NEWER: Final = "a newer release of Tallystick has written this database. Run that release, or name another database: it fills by itself"
OLDER: Final = "an older release of Tallystick has written these tables: make them anew with `tallystick books rebuild`"


def begin_books(connection: Connection, genesis: Genesis) -> None:
    """Make the tables, where there are none yet. `OperationalError` when the books are another network's, or a newer release's.

    An older release's stay as they are, and can be read: `rebuilding.renew` makes them anew.
    """
    if connection.dialect.name == "postgresql":  # two processes may start at once
        connection.execute(select(func.pg_advisory_xact_lock(_BEGINNING)))
    LASTING.create_all(connection)
    known = select(GENERATIONS.c.format, GENERATIONS.c.genesis, GENERATIONS.c.state)
    found = connection.execute(known.order_by(GENERATIONS.c.format.desc())).first()
    if found is None:
        make_views(connection, create_generation(connection, genesis, 1, "current"))
    elif found.genesis != genesis_hash(genesis):
        raise OperationalError(
            "this database holds the books of another network. Name another database, or the genesis file that these books began with"
        )
    elif found.format > FORMAT and found.state == "current":
        raise OperationalError(NEWER)
    else:
        let_analyst_read(connection)


def create_generation(connection: Connection, genesis: Genesis, number: int, state: str) -> Tables:
    """The tables of a generation at height 0: root accounts and assets."""
    tables, hash_ = tables_of(number), genesis_hash(genesis)
    tables.metadata.create_all(connection)
    link = Ledger(genesis, MemoryStore()).link
    connection.execute(
        insert(GENERATIONS).values(
            number=number, state=state, format=FORMAT, genesis=hash_, height=0, link=link
        )
    )
    connection.execute(
        insert(tables.blocks).values(
            height=0, time_ms=genesis.created_ms, link=link, transactions=0
        )
    )
    _write_roots(connection, tables, genesis)
    if genesis.assets:
        assets = [
            {"number": at, "code": asset.code, "exponent": asset.exponent, "issuer": asset.issuer}
            for at, asset in enumerate(genesis.assets, start=1)
        ]
        connection.execute(insert(tables.assets), assets)
    return tables


def _write_roots(connection: Connection, tables: Tables, genesis: Genesis) -> None:
    """The banks' own accounts, in the order of the document."""
    chain = chain_of(genesis_hash(genesis))
    roots = {account_id(chain, bank.id, ROOT_SERIAL): bank for bank in genesis.participants}
    addresses = free_addresses(
        connection, tables, {root: first_address(root, bank.keys) for root, bank in roots.items()}
    )
    rows = [
        (number, root, bank.id, ROOT_SERIAL, ROOT_TIER, 0, addresses[root])
        for number, (root, bank) in enumerate(roots.items(), start=1)
    ]
    insert_rows(connection, tables.accounts, rows)
    names = [(bank.id, bank.name) for bank in genesis.participants]
    insert_rows(connection, tables.banks, names)
    banks = enumerate(genesis.participants, start=1)
    change_keys(
        connection, tables, {number: spenders(bank.keys, bank.threshold) for number, bank in banks}
    )


_BEGINNING: Final = int.from_bytes(b"books")
"""Number of the lock that whoever makes the first tables holds."""


class Standing(NamedTuple):
    """How far a generation has come."""

    number: int
    format: int
    height: int
    link: bytes


def standing(connection: Connection, number: int | None = None) -> Standing | None:
    """Of a generation, or of the current one. In a writing transaction nobody else changes it until that ends."""
    chosen = GENERATIONS.c.state == "current" if number is None else GENERATIONS.c.number == number
    columns = select(*(GENERATIONS.c[name] for name in Standing._fields))
    found = connection.execute(columns.where(chosen).with_for_update()).one_or_none()
    return None if found is None else Standing(*found)
