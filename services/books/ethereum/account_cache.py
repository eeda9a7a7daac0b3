"""Accounts that were looked up once: their numbers, banks and addresses never change, so a balance costs a single look into the index."""

from collections import OrderedDict
from dataclasses import dataclass
from typing import Final

from sqlalchemy import or_, select

from tallystick.network.ethereum.addresses import Holder
from tallystick.services.books.read_snapshot import Look

HOLDERS_MAX: Final = 100_000
"""Remembered, each under its address and its id: 40 MB."""


@dataclass(frozen=True, slots=True)
class Known:
    """An account as the tables of one generation have it."""

    holder: Holder
    number: int
    participant: int


class Holders:
    """For one server, and all threads that read for it."""

    def __init__(self) -> None:
        self._known: OrderedDict[tuple[int, bytes], Known] = OrderedDict()
        self._assets: dict[tuple[int, str], int] = {}

    def find(self, look: Look, address: bytes) -> Known | None:
        """The account whose own address or id this is; None if there is none yet."""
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
        known = self._known[key] = Known(
            Holder(row.account, row.address), row.number, row.participant
        )
        if len(self._known) > HOLDERS_MAX:
            self._known.popitem(last=False)
        return known

    def asset(self, look: Look, code: str) -> int:
        """The number of an asset that the network has."""
        key = look.tables.generation, code
        found = self._assets.get(key)
        if found is None:
            table = look.tables.assets.c
            number = select(table.number).where(table.code == code)
            found = self._assets[key] = int(look.connection.execute(number).scalar_one())
        return found


def balance_now(look: Look, account: int, asset: int) -> int | None:
    """The newest balance in minor units; None from a database that has no shorter way than the usual one."""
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
