"""Helpers that parse the statement messages for an account's day, as a recipient would."""

from dataclasses import dataclass
from datetime import UTC, date, datetime
from typing import Any

from lxml import etree

from tallystick.network.iso20022.camt_writer import CLOSED_DAY
from tallystick.network.iso20022.status_writer import Writer
from tallystick.services.books.time_zones import zone_of
from tallystick.services.iso.account_reports import Reporter, ReportFile
from tests.books.ledgers import Holder
from tests.unit.services.books.queries.conftest import Filled

ZONE = zone_of("Europe/Zurich")
BY = Writer("BANKDEFF", None, None, None)
NOW = datetime(2026, 12, 24, 12, tzinfo=UTC)


@dataclass(frozen=True)
class Page:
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


def minor(element: Any) -> int:
    amount = int(element.find("{*}Amt").text.replace(".", ""))
    return -amount if element.find("{*}CdtDbtInd").text == "DBIT" else amount


def _amounts(report: Any, status: str) -> list[int]:
    return [minor(it) for it in report.findall("{*}Ntry") if it.findtext("{*}Sts/{*}Cd") == status]


def page_of(file: ReportFile) -> Page:
    root = etree.fromstring(file.content)
    report = root[0][1]
    balances = {}
    for each in report.findall("{*}Bal"):
        tags = each.findall("{*}Tp//{*}Cd")
        balances[" ".join(tag.text for tag in tags)] = minor(each)
    return Page(
        etree.QName(root).namespace[-15:],
        report.find("{*}Acct/{*}Ccy").text,
        int(report.findtext(".//{*}PgNb", "1")),
        report.findtext(".//{*}LastPgInd", "true") == "true",
        balances,
        _amounts(report, "BOOK"),
        root,
        _amounts(report, "PDNG"),
    )


def pages(
    filled: Filled, account: Holder, day: date | None, name: str = CLOSED_DAY, **more: Any
) -> list[Page]:
    """Generate and parse the reports for one day."""

    async def ask() -> list[ReportFile]:
        reporter = Reporter(filled.books, account.bank, BY, ZONE, **more)
        return [file async for file in reporter.day(name, account.account, day, NOW)]

    return [page_of(file) for file in filled.run(ask())]
