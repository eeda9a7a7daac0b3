"""Caches each account's number, bank and address, so that a balance needs only one index lookup.

These values never change.
"""

from dataclasses import dataclass
from typing import Final

from sqlalchemy import or_, select

from tallystick.common.bounded_cache import BoundedCache
from tallystick.network.ethereum.addresses import Holder
from tallystick.services.books.read_snapshot import ReadSnapshot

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
        self._known: BoundedCache[tuple[int, bytes], CachedAccount] = BoundedCache(
            limit=HOLDERS_MAX
        )
        self._assets: dict[tuple[int, str], int] = {}

    def find(self, look: ReadSnapshot, address: bytes) -> CachedAccount | None:
        """Return the account with this address or id, or None if it does not exist yet."""
        key = look.tables.generation, address
        known = self._known.get(key)
        if known is not None:
            return known
        accounts = look.tables.accounts.c
        row = look.connection.execute(
            select(accounts.account, accounts.address, accounts.number, accounts.participant).where(
                or_(accounts.address == address, accounts.account == address),
                accounts.participant.is_not(None),
            )
        ).one_or_none()
        if row is None:
            return None
        holder = Holder(row.account, row.address)
        return self._known.put(key, CachedAccount(holder, row.number, row.participant))

    def asset(self, look: ReadSnapshot, code: str) -> int:
        """Return the internal number of an existing asset."""
        key = look.tables.generation, code
        found = self._assets.get(key)
        if found is None:
            table = look.tables.assets.c
            number = select(table.number).where(table.code == code)
            found = self._assets[key] = int(look.connection.execute(number).scalar_one())
        return found


def balance_now(look: ReadSnapshot, account: int, asset: int) -> int | None:
    """Return the latest balance in minor units using a SQLite fast path, or None on other
    databases.
    """
    if look.connection.dialect.name != "sqlite":
        return None
    driver = look.connection.connection.driver_connection
    if driver is None:
        return None
    found = driver.execute(
        f"SELECT balance_minor FROM {look.tables.entries.name} WHERE account = ? AND asset = ?"  # noqa: S608  # a name of ours
        " ORDER BY position DESC, side DESC LIMIT 1",
        (account, asset),
    ).fetchone()
    return 0 if found is None else int(found[0])
