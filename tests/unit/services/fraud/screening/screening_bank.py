"""An in-process bank that screens against a list of invented names."""

import math
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from os import urandom
from pathlib import Path

import pytest
from sqlalchemy import Connection, select

from tallystick.services.books.index.projection.block_writer import BlockWriter
from tallystick.services.compliance.alerts import decrypt_alert_details
from tallystick.services.compliance.screening.hits import BlockedPayment
from tallystick.services.database.read_snapshot import Books
from tallystick.services.database.tables.alerts import ALERTS
from tallystick.services.database.tables.screening import BLOCKED
from tallystick.services.fraud.screening.bank_parties import PaymentToScreen
from tallystick.services.fraud.screening.entries import ListEntry, SanctionsList
from tallystick.services.fraud.screening.list_import import import_list, remove_list
from tallystick.services.fraud.screening.rescreening import BackgroundScreening
from tallystick.services.fraud.screening.screener import Screener
from tallystick.services.personal_data import payee_directory
from tallystick.services.personal_data.key_database import open_key_database
from tallystick.services.personal_data.payee_entry import Payee
from tallystick.services.personal_data.tables import pair_with_key_database
from tallystick.services.personal_data.vault import Vault
from tallystick.services.sql.connections import Database
from tests.books.ledgers import ALDER, BIRCH, AccountHolder, FakeLedger, load_books
from tests.books.reviewers import clear_signed, sign_proposals, start_log

VARNIK = ListEntry("7", "person", "VARNIK, Oskel", birth_dates=("1961",))


class ScreeningBank:
    """Alder Bank's screening."""

    def __init__(self, ledger: FakeLedger, books: Books, vault: Vault) -> None:
        self.fake_ledger, self.books, self.vault, self.database = (
            ledger,
            books,
            vault,
            books.database,
        )
        self._indexed_blocks = len(ledger.blocks)
        self.pins: dict[str, str] = {}
        self.restart()

    async def start_log(self) -> None:
        self.pins[str(ALDER)] = await self.database.write_durably(start_log, self.vault, ALDER)
        self.restart()

    def restart(self) -> None:
        self.screener = Screener(self.books, self.vault, 80, pins=self.pins)
        self.background = BackgroundScreening(self.screener, lambda: self.fake_ledger.now_ms)

    async def publish_list(self, *entries: ListEntry, bank: int = ALDER) -> None:
        """Put a list in force, with the reviewers' signatures on what it removes."""
        arguments = import_list, bank, "test", SanctionsList(entries), 1
        await self.database.write_durably(*arguments)
        if await self.database.write_durably(sign_proposals, bank):
            await self.database.write_durably(*arguments)
        await self.screener.reload_lists()

    async def import_list(self, *entries: ListEntry, bank: int = ALDER) -> None:
        """Import a list as the operator alone can."""
        await self.database.write_durably(import_list, bank, "test", SanctionsList(entries), 1)
        await self.screener.reload_lists()

    async def remove_list(self, name: str) -> None:
        """Take a list out of force, with the reviewers' signatures."""
        assert not await self.database.write_durably(remove_list, ALDER, name, 2)
        await self.database.write_durably(sign_proposals, ALDER)
        assert await self.database.write_durably(remove_list, ALDER, name, 2)

    async def name(
        self, holder: AccountHolder, name: str, iban: str = "", bank: int = ALDER, **details: str
    ) -> None:
        """Add a directory entry, replacing one with the same IBAN."""
        payees, shared = (
            [Payee(name, holder.account, iban, **details)],
            [self.fake_ledger.get_root_holder(BIRCH).account],
        )
        arguments = self.vault, bank, payees, shared, "test", self.fake_ledger.now_ms
        assert (
            await self.database.write_durably(payee_directory.add_payees, *arguments, replace=True)
        ).added

    async def index_new_blocks(self) -> None:
        await self.database.write(
            BlockWriter().write, self.fake_ledger.blocks[self._indexed_blocks :]
        )
        self._indexed_blocks = len(self.fake_ledger.blocks)

    async def run_until_idle(self) -> None:
        """Run background screening until nothing is waiting."""
        background = self.background
        while (
            await background.screen_directories()
            | await background.incoming.screen_messages()
            | await background.screen_requests()
        ):
            pass

    async def is_hit(
        self, payer: AccountHolder, payee: AccountHolder, id_: bytes = bytes(32)
    ) -> bool | None:
        """Screen a payment, and return None if it has no result."""
        payment = PaymentToScreen(
            urandom(32), ALDER, payer.account, id_, (payee.account,), "USD", 500
        )
        results = await self.screener.screen([payment], self.fake_ledger.now_ms, math.inf)
        return results[payment.digest].is_hit if results else None

    async def read_alerts(self) -> list:
        """Return each alert's row and details, oldest first."""
        rows = await self.database.read(
            lambda connection: connection.execute(select(ALERTS).order_by(ALERTS.c.number)).all()
        )
        return list(zip(rows, decrypt_alert_details(self.vault, rows), strict=True))

    async def clear_latest_hit(self) -> None:
        await self.database.write_durably(
            clear_signed, self.vault, ALDER, (await self.read_alerts())[-1][1].hit, 2
        )


@asynccontextmanager
async def screening_bank(
    database: Database, ledger: FakeLedger, folder: Path, *, has_log: bool = True
) -> AsyncIterator[ScreeningBank]:
    books = await load_books(database, ledger)
    books.vault = vault = Vault(open_key_database("sqlite:///people-keys.sqlite", folder))
    await database.write_durably(pair_with_key_database, vault)
    try:
        with pytest.MonkeyPatch.context() as patch:
            # Tests read a hit's alert as soon as they have the result.
            patch.setattr("tallystick.services.fraud.screening.screener.RECORDING_WAIT_S", 60)
            bank = ScreeningBank(ledger, books, vault)
            if has_log:
                await bank.start_log()
            yield bank
    finally:
        vault.close()


def blocked_payments(connection: Connection, hit: bytes) -> list[BlockedPayment]:
    """Return the payments for which a hit was attested, oldest first."""
    columns = (BLOCKED.c[name] for name in BlockedPayment._fields)
    query = select(*columns).filter_by(hit=hit).order_by(BLOCKED.c.attested_ms, BLOCKED.c.digest)
    return [BlockedPayment(*row) for row in connection.execute(query)]
