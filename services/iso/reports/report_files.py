"""Writes account reports to a folder, for the command line."""

import asyncio
from datetime import date, datetime
from pathlib import Path

from tallystick.common.atomic_files import write_output
from tallystick.network.iso20022.header_writer import RespondingBank
from tallystick.network.proofs.payment_details import parse_account
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import account_id, chain_of, genesis_hash
from tallystick.network.wire.ids import ParticipantId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.database.queries.name_lookup import lookup_account_bank
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.time_zones import load_time_zone
from tallystick.services.iso.reports.account_ids import parse_short_account_number
from tallystick.services.iso.reports.account_reports import Reporter
from tallystick.services.iso.reports.message_lookup import StoredMessages
from tallystick.services.iso.reports.report_entries import NoReportData
from tallystick.services.iso.reports.report_requests import KINDS
from tallystick.services.iso.store.store_ownership import owner
from tallystick.services.personal_data.vault import open_vault
from tallystick.services.runtime.books_config import load_config
from tallystick.services.runtime.books_database import open_books_reader


async def write_reports(
    source: Path, account: str, day: date, kind: str, folder: Path, bic: str, now: datetime
) -> list[Path]:
    """Write an account's reports for one day to `folder`, and return their paths.

    `source` is the path of books.toml.

    Raises:
        Refused: There is no such report.
        OperationalError: The books database or its configuration is unusable.
        OSError: The folder cannot be written.
    """
    config = load_config(source)
    books = open_books_reader(config, source)
    vault = open_vault(config, source)
    database = books.database
    try:
        holder, bank = await books.run_query(_resolve_account_and_bank, account)
        name = (await books.load_banks()).name_of(bank)
        writer = RespondingBank(bic or None, None, None, name)
        paying_account = await books.run_query(_find_paying_account, bank)
        data_source = (
            StoredMessages(vault, bank, paying_account, bic)
            if vault.keys.exists()
            else NoReportData()
        )
        reporter = Reporter(books, bank, writer, load_time_zone(config.time_zone), data_source)
        await asyncio.to_thread(folder.mkdir, parents=True, exist_ok=True)
        files = []
        async for file in reporter.generate_daily_reports(KINDS[kind], holder, day, now):
            files.append(folder / file.name)
            await asyncio.to_thread(write_output, files[-1], file.content)
        return files
    finally:
        vault.close()
        await database.close()


def _resolve_account_and_bank(snapshot: ReadSnapshot, identifier: str) -> tuple[bytes, int]:
    """Resolve an account number or id to (account, bank), or raise `Refused` (NOT_FOUND)."""
    account = parse_short_account_number(snapshot, identifier.strip()) or parse_account(identifier)
    bank = lookup_account_bank(snapshot, account)
    if bank is None:
        raise Refused(
            RejectReason.NOT_FOUND, f"Account {identifier} was not found in the books database."
        )
    return account, bank


def _find_paying_account(snapshot: ReadSnapshot, bank: int) -> bytes:
    """Return the account from which the bank's gateway pays, or would pay by default."""
    gateway = owner(snapshot.connection)
    if gateway is not None and gateway.bank == bank:
        return gateway.account
    return account_id(chain_of(genesis_hash(snapshot.genesis)), ParticipantId(bank), 0)
