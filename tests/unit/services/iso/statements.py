"""Helpers that parse the statement messages for an account's day, as a recipient would."""

from dataclasses import dataclass
from datetime import UTC, date, datetime
from typing import Any

from lxml import etree

from tallystick.network.iso20022.camt_writer import STATEMENT
from tallystick.network.iso20022.header_writer import RespondingBank
from tallystick.services.database.tables.gateway import NOTIFIED, OUTBOX
from tallystick.services.database.time_zones import load_time_zone
from tallystick.services.iso.delivery.outbox import Outbox
from tallystick.services.iso.reports.account_reports import Reporter, ReportFile
from tallystick.services.iso.reports.notifications import Notifier
from tallystick.services.iso.reports.outbox import NotificationOutbox
from tests.books.ledgers import AccountHolder
from tests.books.populated_books import PopulatedBooks

ZONE = load_time_zone("Europe/Zurich")
WRITER = RespondingBank("BANKDEFF", None, None, None)
NOW = datetime(2026, 12, 24, 12, tzinfo=UTC)


@dataclass(frozen=True)
class StatementPage:
    """The parsed content of one statement message."""

    kind: str
    currency: str
    number: int
    is_last: bool
    balances: dict[str, int]
    moved: list[int]
    root: Any
    pending: list[int]
    """The amounts of the pending entries. `moved` has those of the booked ones."""


def signed_amount_minor(element: Any) -> int:
    amount = int(element.find("{*}Amt").text.replace(".", ""))
    return -amount if element.find("{*}CdtDbtInd").text == "DBIT" else amount


def _amounts_with_status(report: Any, status: str) -> list[int]:
    return [
        signed_amount_minor(entry)
        for entry in report.findall("{*}Ntry")
        if entry.findtext("{*}Sts/{*}Cd") == status
    ]


def parse_page(file: ReportFile) -> StatementPage:
    root = etree.fromstring(file.content)
    report = root[0][1]
    balances = {}
    for balance in report.findall("{*}Bal"):
        tags = balance.findall("{*}Tp//{*}Cd")
        balances[" ".join(tag.text for tag in tags)] = signed_amount_minor(balance)
    return StatementPage(
        etree.QName(root).namespace[-15:],
        report.find("{*}Acct/{*}Ccy").text,
        int(report.findtext(".//{*}PgNb", "1")),
        report.findtext(".//{*}LastPgInd", "true") == "true",
        balances,
        _amounts_with_status(report, "BOOK"),
        root,
        _amounts_with_status(report, "PDNG"),
    )


def fetch_pages(
    populated_books: PopulatedBooks,
    account: AccountHolder,
    day: date | None,
    name: str = STATEMENT,
    **options: Any,
) -> list[StatementPage]:
    """Generate and parse the reports for one day."""

    async def generate_files() -> list[ReportFile]:
        reporter = Reporter(populated_books.books, account.bank, WRITER, ZONE, **options)
        return [
            file async for file in reporter.generate_daily_reports(name, account.account, day, NOW)
        ]

    return [parse_page(file) for file in populated_books.run(generate_files())]


async def open_notifier(
    reporter, folder, accounts=None, begin=None, is_new=True, now_ms=1, days=(None, None)
):
    """Return a notifier and its outbox. Without a folder, the outbox must be fetched."""
    database = reporter.books.database
    if is_new:  # tests share their books
        for table in (NOTIFIED, OUTBOX):
            await database.write(lambda connection, table=table: connection.execute(table.delete()))
    outbox = Outbox(database, lambda: now_ms, folder)
    notifier = Notifier(reporter, NotificationOutbox(database, outbox), accounts, begin)
    notifier.grouped_days, notifier.is_fetched = days, folder is None
    outbox.register("booked", notifier.load_contents)
    await outbox.flush()
    return notifier, outbox


async def write_notifications(
    reporter, folder, accounts=None, begin=None, is_new=True, now_ms=1, days=(None, None)
):
    """Run a notifier until it is idle, and return the files in its folder."""
    notifier, _ = await open_notifier(reporter, folder, accounts, begin, is_new, now_ms, days)
    await notifier.run(once=True)
    return sorted(folder.glob("booked/*.xml"))
