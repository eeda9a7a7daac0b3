"""Maintains the Ethereum addresses of accounts: the one assigned at opening, and those of current
keys.
"""

from collections.abc import Iterable, Mapping, Sequence

from sqlalchemy import Connection, delete, select

from tallystick.network.ethereum.addresses import address_of
from tallystick.services.books.projection.bulk_insert import insert_rows
from tallystick.services.books.tables import Tables


def first_address(account: bytes, keys: Sequence[bytes]) -> bytes:
    """Return the preferred Ethereum address for a new account. This is its key's address if it has
    a single key, and otherwise the account id.
    """
    return address_of(keys[0]) if len(keys) == 1 else account


def spenders(keys: Iterable[bytes], threshold: int) -> tuple[bytes, ...]:
    """Return the addresses of the keys that can each spend from the account without a second
    signature.
    """
    return tuple(address_of(key) for key in keys) if threshold == 1 else ()


def assign_addresses(
    connection: Connection, tables: Tables, wanted: Mapping[bytes, bytes]
) -> dict[bytes, bytes]:
    """Assign each new account a permanent Ethereum address. An account gets its preferred address
    if no other account has it, and otherwise uses its account id.
    """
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
    """Record a key change: replace the list of Ethereum addresses that can spend from each of these
    accounts.
    """
    if changed:
        connection.execute(delete(tables.keys).where(tables.keys.c.account.in_(list(changed))))
        rows = [(address, account) for account, its in changed.items() for address in its]
        insert_rows(connection, tables.keys, rows)
