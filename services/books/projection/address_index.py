"""How an account is found by an Ethereum address: the one that it got when it was opened, and those of the keys that spend from it today."""

from collections.abc import Iterable, Mapping, Sequence

from sqlalchemy import Connection, delete, select

from tallystick.network.ethereum.addresses import address_of
from tallystick.services.books.projection.bulk_insert import insert_rows
from tallystick.services.books.tables import Tables


def first_address(account: bytes, keys: Sequence[bytes]) -> bytes:
    """By what an account with these first keys wants to be found."""
    return address_of(keys[0]) if len(keys) == 1 else account


def spenders(keys: Iterable[bytes], threshold: int) -> tuple[bytes, ...]:
    """Addresses of the keys that can each spend alone."""
    return tuple(address_of(key) for key in keys) if threshold == 1 else ()


def free_addresses(
    connection: Connection, tables: Tables, wanted: Mapping[bytes, bytes]
) -> dict[bytes, bytes]:
    """Account → its address for ever, from what it wants: an address that an earlier account has is not given again."""
    column = tables.accounts.c.address
    taken = set(connection.scalars(select(column).where(column.in_(set(wanted.values())))))
    given = {}
    for account, address in wanted.items():
        given[account] = account if address in taken else address
        taken.add(address)
    return given


def change_keys(
    connection: Connection, tables: Tables, changed: Mapping[int, Sequence[bytes]]
) -> None:
    """From now on, these addresses and no others spend from these accounts."""
    if changed:
        connection.execute(delete(tables.keys).where(tables.keys.c.account.in_(list(changed))))
        rows = [(address, account) for account, its in changed.items() for address in its]
        insert_rows(connection, tables.keys, rows)
