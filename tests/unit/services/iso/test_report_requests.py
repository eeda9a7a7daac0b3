"""A camt.060 request gets the requested report, or a refusal with the reason."""

from datetime import UTC, date, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
from lxml import etree

from tallystick.network.iso20022.messages import NAMESPACE
from tallystick.network.iso20022.status_writer import Writer
from tallystick.network.iso20022.values import Account
from tallystick.services.books.time_zones import zone_of
from tallystick.services.iso.account_reports import Reporter
from tallystick.services.iso.report_entries import NoReportData
from tallystick.services.iso.report_requests import DAYS_MAX, requested_reports
from tests.books.ledgers import ALDER, Town
from tests.books.lively import closed_days, lively, open_day
from tests.unit.network.iso20022.samples import IBAN, document, one, with_header
from tests.unit.services.books.queries.conftest import Filled

NOW = datetime(2026, 12, 24, 12, tzinfo=UTC)
ZONE = zone_of("Europe/Zurich")


def town() -> Town:
    return lively().town


class Numbers(NoReportData):
    """A fake store that knows Alice's IBAN."""

    def account(self, connection: Any, named: Account) -> bytes | None:
        return lively().alice.account if named.iban == IBAN else None

    def accounts(self, connection: Any, accounts: Any) -> Any:
        return {lively().alice.account: Account(IBAN, None, None)}


def answers(filled: Filled, text: str) -> list[tuple[str, Any]]:
    """Return the message type and document of each response."""

    async def ask() -> list[bytes]:
        by = Writer("BANKDEFF", None, None, None)
        reporter = Reporter(filled.books, ALDER, by, ZONE, Numbers())
        return [file.content async for file in requested_reports(reporter, one(text), NOW)]

    found = []
    for content in filled.run(ask()):
        root = etree.fromstring(content)
        part = root if root.tag.endswith("}Document") else root[1]
        found.append((etree.QName(part).namespace.removeprefix(NAMESPACE), part))
    return found


def asks(kind: str = "camt.053.001.08", first: date | None = None, last: date | None = None) -> str:
    """Return a camt.060 request for Alice's account."""
    text = document("camt.060.001.05").replace("camt.053.001.08", kind)
    to = f"<ToDt>{last}</ToDt>" if last else ""
    return text.replace(
        "<FrDt>2026-12-23</FrDt>", f"<FrDt>{first or closed_days(ZONE)[1]}</FrDt>{to}"
    )


def test_each_kind_is_given_for_each_day_that_is_asked_for(
    filled: Filled, shared_vectors: Path
) -> None:
    first, last = closed_days(ZONE)[1], closed_days(ZONE)[3]
    folder = shared_vectors / "iso20022" / "xsd"
    for kind in ("camt.052.001.08", "camt.053.001.08", "camt.054.001.08", "camt.053"):
        found = answers(filled, asks(kind, first, last))
        assert {name[:8] for name, _ in found} == {kind[:8]}
        days = {part.findtext(".//{*}FrDtTm")[:10] for _, part in found}
        assert days == {str(first + timedelta(days=n)) for n in range(3)}
        for name, part in found:
            assert part.findtext(".//{*}Acct/{*}Id/{*}IBAN") == IBAN
            assert part.findtext(".//{*}OrgnlBizQry/{*}MsgId") == "M-1"
            if folder.is_dir():
                schema = etree.XMLSchema(etree.parse(folder / f"{name}.xsd"))
                assert schema.validate(etree.fromstring(etree.tostring(part))), schema.error_log


def test_a_request_with_a_header_is_answered_with_one(filled: Filled) -> None:
    asked = with_header("camt.060.001.05").replace("2026-12-23", str(closed_days(ZONE)[1]))
    found = answers(filled, asked)
    assert found
    for name, part in found:
        assert part.getprevious().findtext(".//{*}MsgDefIdr") == name
        assert part.getprevious().findtext(".//{*}BizMsgIdr") == part.findtext(".//{*}MsgId")


def test_an_account_is_found_by_its_number_and_alias_on_the_ledger_too(filled: Filled) -> None:
    alias = lively().people[1].account.hex()
    for spelled in (
        f"<Othr><Id>{ALDER}-2</Id></Othr></Id>",
        f"<Othr><Id>any</Id></Othr></Id><Prxy><Id>{alias}</Id></Prxy>",
    ):
        found = answers(filled, asks().replace(f"<IBAN>{IBAN}</IBAN></Id>", spelled))
        assert [name for name, _ in found] == ["camt.053.001.08"] * len(found)
        assert {part.findtext(".//{*}Acct/{*}Prxy/{*}Id") for _, part in found} == {alias}


@pytest.mark.parametrize(
    ("asked", "code", "said"),
    [
        (lambda: asks().replace(IBAN, "FR1420041010050500013M02606"), "AC01", "is not an account at this bank"),
        (lambda: asks().replace(f"<IBAN>{IBAN}</IBAN>", "<Othr><Id>2-99</Id></Othr>"), "AC01", "account"),
        (lambda: asks().replace(f"<IBAN>{IBAN}</IBAN>", "<Othr><Id>4-1</Id></Othr>"), "AC01", "is not an account at this bank"),
        (lambda: asks("camt.005.001.08"), "NARR", "camt.005.001.08 is not supported. Request one of camt.052.001.08"),
        (lambda: asks("camt.053.001.02"), "NARR", "camt.053.001.02 is not supported"),
        (lambda: asks(first=open_day(ZONE)), "DT01", "has not ended yet"),
        (lambda: asks("camt.052", open_day(ZONE) + timedelta(days=1)), "DT01", "has not started yet"),
        (lambda: asks(first=closed_days(ZONE)[3], last=closed_days(ZONE)[1]), "DT01", "ends before its start date"),
        (lambda: asks(first=open_day(ZONE) - timedelta(days=DAYS_MAX + 1), last=open_day(ZONE)), "DT01", "the limit of 366 days"),
    ],
)  # fmt: skip
def test_what_cannot_be_reported_is_refused_with_the_reason(
    filled: Filled, asked: Any, code: str, said: str
) -> None:
    [(name, part)] = answers(filled, asked())
    assert name == "admi.002.001.01"
    assert part.findtext(".//{*}Ref") == "M-1"
    assert part.findtext(".//{*}RjctgPtyRsn") == code
    assert said in part.findtext(".//{*}RsnDesc")
    assert part.findtext(".//{*}ErrLctn").startswith("AcctRptgReq/RptgReq[1]/")
