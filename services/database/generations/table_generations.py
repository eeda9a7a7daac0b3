"""Creates the tables that are derived from the ledger, and tracks which set of them is in use. Each
complete set is called a generation.

A new generation starts from the genesis document. The rebuild module fills it alongside the current
one.
"""

from typing import Final, NamedTuple

from sqlalchemy import Connection, func, insert, select

from tallystick.common.errors import OperationalError
from tallystick.contracts.authorization import ROOT_SERIAL, ROOT_TIER
from tallystick.network.wire.genesis import Genesis, account_id, chain_of, genesis_hash
from tallystick.node.storage.memory_store import MemoryStore
from tallystick.services.database.generations.address_index import (
    assign_addresses,
    get_preferred_address,
    get_spender_addresses,
    replace_spenders,
)
from tallystick.services.database.generations.sql_views import create_views, grant_analyst_access
from tallystick.services.database.generations.table_rows import AccountRow
from tallystick.services.database.network_check import check_network
from tallystick.services.database.tables.gaps import BASE_STATES
from tallystick.services.database.tables.ledger import FORMAT, Tables, define_generation_tables
from tallystick.services.database.tables.permanent import GENERATIONS, PERMANENT_METADATA
from tallystick.services.sql.bulk_insert import insert_row, insert_structs
from tallystick.services.sql.vacuum import vacuum_as_queue

NEWER_FORMAT_MESSAGE: Final = (
    "this database was written by a newer release of Tallystick. Run that release, or rebuild the "
    "tables for this one with `tallystick books rebuild`"
)
OLDER_FORMAT_MESSAGE: Final = (
    "these tables were written by an older release of Tallystick; run `tallystick books rebuild`"
)


def initialize_books(connection: Connection, genesis: Genesis) -> None:
    """Create the tables of the books database if they do not exist.

    Raises `OperationalError` if the database belongs to another network or a newer
    release. Tables from an older release stay in place until the follower rebuilds them.
    """
    lock_schema(connection)
    PERMANENT_METADATA.create_all(connection)
    query = select(GENERATIONS.c.format, GENERATIONS.c.state)
    newest_generation = connection.execute(query.order_by(GENERATIONS.c.format.desc())).first()
    if newest_generation is None:
        tables = create_generation(connection, genesis, number=1, state="current")
        create_views(connection, tables)
        return
    check_network(connection, genesis)
    if newest_generation.format > FORMAT and newest_generation.state == "current":
        raise OperationalError(NEWER_FORMAT_MESSAGE)
    grant_analyst_access(connection)


def lock_schema(connection: Connection) -> None:
    """Make other starting processes wait until the transaction ends."""
    if connection.dialect.name == "postgresql":
        connection.execute(select(func.pg_advisory_xact_lock(_INITIALIZATION_LOCK)))


def create_generation(connection: Connection, genesis: Genesis, number: int, state: str) -> Tables:
    """Create a new set of ledger-derived tables (a generation). It starts at height 0, with each
    bank's root account and the assets from the genesis document.
    """
    from tallystick.node.core.ledger.ledger import Ledger  # loads the whole state machine

    tables = define_generation_tables(number)
    network_hash = genesis_hash(genesis)
    tables.metadata.create_all(connection)
    for queue in (tables.waits, tables.pending.parties):
        vacuum_as_queue(connection, queue.name)
    BASE_STATES.create(connection, checkfirst=True)  # an earlier release's database lacks it
    block_hash = Ledger(genesis, MemoryStore()).link
    connection.execute(
        insert(GENERATIONS).values(
            number=number,
            state=state,
            format=FORMAT,
            genesis=network_hash,
            height=0,
            link=block_hash,
        )
    )
    connection.execute(
        insert(tables.blocks).values(
            height=0, time_ms=genesis.created_ms, link=block_hash, transactions=0
        )
    )
    _write_root_accounts(connection, tables, genesis)
    if genesis.assets:
        assets = [
            {
                "number": asset_number,
                "code": asset.code,
                "exponent": asset.exponent,
                "issuer": asset.issuer,
            }
            for asset_number, asset in enumerate(genesis.assets, start=1)
        ]
        connection.execute(insert(tables.assets), assets)
    return tables


def _write_root_accounts(connection: Connection, tables: Tables, genesis: Genesis) -> None:
    """Write the banks and their root accounts, in the order of the genesis document."""
    chain = chain_of(genesis_hash(genesis))
    bank_by_root = {account_id(chain, bank.id, ROOT_SERIAL): bank for bank in genesis.participants}
    preferred_addresses: dict[bytes, bytes] = {
        root: get_preferred_address(root, bank.keys) for root, bank in bank_by_root.items()
    }
    addresses = assign_addresses(connection, tables, preferred_addresses)
    account_rows = [
        AccountRow(number, root, bank.id, ROOT_SERIAL, ROOT_TIER, opened=0, address=addresses[root])
        for number, (root, bank) in enumerate(bank_by_root.items(), start=1)
    ]
    insert_structs(connection, tables.accounts, account_rows)
    for bank in genesis.participants:
        insert_row(connection, tables.banks, number=bank.id, name=bank.name, flags=0)
    spenders = {
        number: get_spender_addresses(bank.keys, bank.threshold)
        for number, bank in enumerate(genesis.participants, start=1)
    }
    replace_spenders(connection, tables, spenders)


_INITIALIZATION_LOCK: Final = int.from_bytes(b"books")
"""Id of the PostgreSQL advisory lock that is held while the initial tables are created."""


class GenerationState(NamedTuple):
    """The number, schema version and last indexed block of one set of ledger-derived tables (a
    generation).
    """

    number: int
    format: int
    height: int
    link: bytes


_STATE: Final = select(*(GENERATIONS.c[name] for name in GenerationState._fields)).with_for_update()
_CURRENT_STATE: Final = _STATE.filter_by(state="current")


def read_generation_state(
    connection: Connection, number: int | None = None
) -> GenerationState | None:
    """Return the schema version and last indexed block of a set of ledger-derived tables (a
    generation), or None if it does not exist.

    `number` defaults to the current generation. In a write transaction, the row stays locked until
    the transaction ends.
    """
    query = _CURRENT_STATE if number is None else _STATE.filter_by(number=number)
    row = connection.execute(query).one_or_none()
    return None if row is None else GenerationState(*row)
