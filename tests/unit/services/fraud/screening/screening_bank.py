"""An in-process bank that screens against a list of invented names."""

import math
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from os import urandom
from pathlib import Path

from sqlalchemy import Connection, select

from tallystick.services.books.database import Database
from tallystick.services.books.read_snapshot import Books
from tallystick.services.books.store.alert_tables import ALERTS
from tallystick.services.books.store.alerts import details_of
from tallystick.services.books.store.screening_hits import BlockedPayment, clear_hit
from tallystick.services.books.store.screening_tables import BLOCKED
from tallystick.services.fraud.screening.bank_parties import PaymentToScreen
from tallystick.services.fraud.screening.entries import ListEntry, SanctionsList
from tallystick.services.fraud.screening.list_import import import_list
from tallystick.services.fraud.screening.rescreening import BackgroundScreening
from tallystick.services.fraud.screening.screener import Screener
from tallystick.services.personal_data import payee_directory
from tallystick.services.personal_data.key_database import open_keys
from tallystick.services.personal_data.payee_entry import Payee
from tallystick.services.personal_data.tables import bind
from tallystick.services.personal_data.vault import Vault
from tests.books.ledgers import ALDER, BIRCH, Holder, Town, filled_books

VARNIK = ListEntry("7", "person", "VARNIK, Oskel", birth_dates=("1961",))


class ScreeningBank:
    """Alder Bank's screening."""

    def __init__(self, town: Town, books: Books, vault: Vault) -> None:
        self.town, self.books, self.vault, self.database = town, books, vault, books.database
        self.restart()

    def restart(self) -> None:
        self.screener = Screener(self.books, self.vault, 80)
        self.background = BackgroundScreening(self.screener, lambda: self.town.now_ms)

    async def publish(self, *entries: ListEntry, bank: int = ALDER) -> None:
        await self.database.keep(import_list, bank, "test", SanctionsList(entries), 1)
        await self.screener.reload()

    async def name(self, holder: Holder, name: str, iban: str = "", bank: int = ALDER) -> None:
        """Add a directory entry, replacing one with the same IBAN."""
        payees, shared = [Payee(name, holder.account, iban)], [self.town.root(BIRCH).account]
        arguments = self.vault, bank, payees, shared, "test", self.town.now_ms
        assert (await self.database.keep(payee_directory.add, *arguments, replace=True)).added

    async def settle(self) -> None:
        """Run background screening until nothing is waiting."""
        while await self.background.directories() | await self.background.requests():
            pass

    async def is_hit(self, payer: Holder, payee: Holder, id_: bytes = bytes(32)) -> bool | None:
        """Screen a payment, and return None if it has no result."""
        payment = PaymentToScreen(
            urandom(32), ALDER, payer.account, id_, (payee.account,), "USD", 500
        )
        found = await self.screener.screen([payment], self.town.now_ms, math.inf)
        return found[payment.digest].is_hit if found else None

    async def alerts(self) -> list:
        """Return each alert's row and details, oldest first."""
        rows = await self.database.read(
            lambda connection: connection.execute(select(ALERTS).order_by(ALERTS.c.number)).all()
        )
        return list(zip(rows, details_of(self.vault, rows), strict=True))

    async def clear_latest(self) -> None:
        await self.database.keep(clear_hit, ALDER, (await self.alerts())[-1][1].hit, 2)


@asynccontextmanager
async def screening_bank(
    database: Database, town: Town, folder: Path
) -> AsyncIterator[ScreeningBank]:
    books = await filled_books(database, town)
    books.vault = vault = Vault(open_keys("sqlite:///people-keys.sqlite", folder))
    await database.keep(bind, vault)
    try:
        yield ScreeningBank(town, books, vault)
    finally:
        vault.close()


def blocked_payments(connection: Connection, hit: bytes) -> list[BlockedPayment]:
    """Return the payments for which a hit was attested, oldest first."""
    columns = (BLOCKED.c[name] for name in BlockedPayment._fields)
    rows = select(*columns).filter_by(hit=hit).order_by(BLOCKED.c.attested_ms, BLOCKED.c.digest)
    return [BlockedPayment(*row) for row in connection.execute(rows)]
