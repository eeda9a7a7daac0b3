"""The set of banks that a books database is limited to: its setting and its stored record."""

from collections.abc import Sequence
from typing import TypeAlias

from sqlalchemy import Connection, Index, MetaData, delete, insert, select

from tallystick.common.errors import OperationalError
from tallystick.network.wire.bank_directory import Banks
from tallystick.network.wire.genesis import Genesis
from tallystick.services.database.tables.ledger import define_generation_tables
from tallystick.services.database.tables.permanent import GENERATIONS, SHARD_BANKS
from tallystick.wallet.transport.network_file import resolve_bank_numbers

Shard: TypeAlias = frozenset[int] | None
"""The numbers of a shard's banks, or None for full books."""


def resolve_configured_shard(banks: Sequence[str], genesis: Genesis) -> Shard:
    """Resolve the setting `banks`. Raises `OperationalError` for an unknown name."""
    try:
        return frozenset(resolve_bank_numbers(banks, genesis)) or None
    except ValueError as error:
        raise OperationalError(f"banks: {error}") from None


def load_shard(connection: Connection, generation: int) -> Shard:
    """Return the banks that a table generation is limited to."""
    query = select(SHARD_BANKS.c.bank).where(SHARD_BANKS.c.generation == generation)
    return frozenset(connection.scalars(query)) or None


def record_shard(connection: Connection, generation: int, shard: Shard) -> None:
    """Limit a generation that has no blocks yet to some banks, or to none."""
    connection.execute(delete(SHARD_BANKS).where(SHARD_BANKS.c.generation == generation))
    if shard is not None:
        rows = [{"generation": generation, "bank": bank} for bank in sorted(shard)]
        connection.execute(insert(SHARD_BANKS), rows)
        # Other banks' accounts have no entries, so a search by counterparty needs its own index.
        # An index adds itself to its table, so the shared definition is copied.
        entries = define_generation_tables(generation).entries.to_metadata(MetaData()).c
        index = Index(f"entries_other_{generation}", entries.other, entries.position)
        index.create(connection, checkfirst=True)


def record_or_check_shard(connection: Connection, genesis: Genesis, setting: Sequence[str]) -> None:
    """Record the setting `banks` in a database without blocks, or check it against the record.

    Raises:
        OperationalError: The database was filled for other banks.
    """
    configured_shard = resolve_configured_shard(setting, genesis)
    columns = GENERATIONS.c
    query = select(columns.number, columns.height).where(columns.state == "current")
    generation, height = connection.execute(query.with_for_update()).one()
    recorded_shard = load_shard(connection, generation)
    if recorded_shard == configured_shard:
        return
    if height:
        banks = Banks.of(genesis)
        raise OperationalError(
            f"this database holds {describe_shard(recorded_shard, banks)}, but the setting "
            f"`banks` selects {describe_shard(configured_shard, banks)}. Restore the setting, "
            "or run `tallystick books rebuild` to apply it"
        )
    record_shard(connection, generation, configured_shard)


def describe_shard(shard: Shard, banks: Banks) -> str:
    """Return the names of a shard's banks, for use in a message."""
    if shard is None:
        return "all banks"
    return ", ".join(map(banks.name_of, sorted(shard)))


def covers_shard(shard: Shard, other: Shard) -> bool:
    """Return whether `shard` stores everything that `other` does."""
    return shard is None or (other is not None and other <= shard)
