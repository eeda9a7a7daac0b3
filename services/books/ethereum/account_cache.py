"""Caches each account's number, bank and address, so that a balance needs only one index lookup.

These values never change.
"""

from dataclasses import dataclass
from typing import Final

from sqlalchemy import or_, select

from tallystick.common.bounded_cache import BoundedCache
from tallystick.network.ethereum.addresses import Holder
from tallystick.services.database.read_snapshot import ReadSnapshot

HOLDERS_MAX: Final = 100_000
"""Maximum number of cached lookups, by address or id. About 40 MB."""


@dataclass(frozen=True, slots=True)
class CachedAccount:
    """A cached account, with its bank and the integer that identifies it in the database tables.

    The integer is valid for one table generation only.
    """

    holder: Holder
    number: int
    participant: int


class AccountCache:
    """A cache of account and asset lookups, shared by all reader threads of a server."""

    def __init__(self) -> None:
        self._accounts: BoundedCache[tuple[int, bytes], CachedAccount] = BoundedCache(
            limit=HOLDERS_MAX
        )
        self._assets: dict[tuple[int, str], int] = {}
        self.signers: BoundedCache[tuple[bytes, bytes], None] = BoundedCache(limit=HOLDERS_MAX)
        """Pairs of a key's address and an account from which that key has paid."""

    def find(self, snapshot: ReadSnapshot, address: bytes) -> CachedAccount | None:
        """Return the account with this address or id, or None if it does not exist yet."""
        key = snapshot.tables.generation, address
        cached = self._accounts.get(key)
        if cached is not None:
            return cached
        accounts = snapshot.tables.accounts.c
        row = snapshot.connection.execute(
            select(accounts.account, accounts.address, accounts.number, accounts.participant).where(
                or_(accounts.address == address, accounts.account == address),
                accounts.participant.is_not(None),
            )
        ).one_or_none()
        if row is None:
            return None
        holder = Holder(row.account, row.address or row.account)  # a feed lacks other banks' keys
        return self._accounts.put(key, CachedAccount(holder, row.number, row.participant))

    def get_asset_number(self, snapshot: ReadSnapshot, code: str) -> int:
        """Return the internal number of an existing asset."""
        key = snapshot.tables.generation, code
        asset_number = self._assets.get(key)
        if asset_number is None:
            table = snapshot.tables.assets.c
            query = select(table.number).where(table.code == code)
            asset_number = self._assets[key] = int(snapshot.connection.execute(query).scalar_one())
        return asset_number


def read_latest_balance(snapshot: ReadSnapshot, account: int, asset: int) -> int | None:
    """Return the latest balance in minor units using a SQLite fast path, or None on other
    databases.
    """
    if snapshot.connection.dialect.name != "sqlite":
        return None
    driver = snapshot.connection.connection.driver_connection
    if driver is None:
        return None
    # The table name comes from the schema, never from a client.
    table = snapshot.tables.entries.name
    query = (
        f"SELECT balance_minor FROM {table} WHERE account = ? AND asset = ?"  # noqa: S608
        " ORDER BY position DESC, side DESC LIMIT 1"
    )
    row = driver.execute(query, (account, asset)).fetchone()
    return 0 if row is None else int(row[0])
