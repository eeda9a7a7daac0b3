"""Maintains the Ethereum addresses of accounts: the one assigned at opening, and those of current
keys.
"""

from collections.abc import Iterable, Mapping, Sequence

from sqlalchemy import Connection, delete, select

from tallystick.network.ethereum.addresses import derive_address
from tallystick.services.database.tables.ledger import Tables
from tallystick.services.sql.bulk_insert import insert_rows


def get_preferred_address(account: bytes, keys: Sequence[bytes]) -> bytes:
    """Return the preferred Ethereum address for a new account. This is its key's address if it has
    a single key, and otherwise the account id.
    """
    return derive_address(keys[0]) if len(keys) == 1 else account


def get_spender_addresses(keys: Iterable[bytes], threshold: int) -> tuple[bytes, ...]:
    """Return the addresses of the keys that can each spend from the account without a second
    signature.
    """
    return tuple(derive_address(key) for key in keys) if threshold == 1 else ()


def assign_addresses(
    connection: Connection, tables: Tables, preferred_addresses: Mapping[bytes, bytes]
) -> dict[bytes, bytes]:
    """Assign each new account a permanent Ethereum address. An account gets its preferred address
    if no other account has it, and otherwise uses its account id.
    """
    column = tables.accounts.c.address
    used_addresses = set(
        connection.scalars(select(column).where(column.in_(set(preferred_addresses.values()))))
    )
    address_by_account = {}
    for account, address in preferred_addresses.items():
        address_by_account[account] = account if address in used_addresses else address
        used_addresses.add(address)
    return address_by_account


def replace_spenders(
    connection: Connection, tables: Tables, addresses_by_account: Mapping[int, Sequence[bytes]]
) -> None:
    """Record a key change: replace the list of Ethereum addresses that can spend from each of these
    accounts.
    """
    if addresses_by_account:
        connection.execute(
            delete(tables.keys).where(tables.keys.c.account.in_(list(addresses_by_account)))
        )
        rows = [
            (address, account)
            for account, addresses in addresses_by_account.items()
            for address in addresses
        ]
        insert_rows(connection, tables.keys, rows)
