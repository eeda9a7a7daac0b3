"""On every day, the opening balance plus the entries equals the closing balance, which is the next
day's opening balance.
"""

from collections import defaultdict
from datetime import date, timedelta
from pathlib import Path
from typing import Any

import pytest
from lxml import etree

from tallystick.network.iso20022.camt_writer import CLOSED_DAY, SINGLE, WITHIN_DAY
from tallystick.network.iso20022.values import Account
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.iso.report_entries import NoReportData
from tests.books.ledgers import ALDER, BIRCH, Holder, Town
from tests.books.lively import closed_days, day_of, lively, open_day
from tests.unit.network.iso20022.samples import IBAN, UETR, document, one
from tests.unit.services.books.queries.conftest import Filled
from tests.unit.services.iso.statements import ZONE, pages


def town() -> Town:
    return lively().town


def today() -> date:
    return open_day(ZONE)


def days() -> list[date]:
    return closed_days(ZONE)


@pytest.mark.parametrize("entries_max", [2, 1_000])
def test_each_days_statement_leads_from_its_opening_to_its_closing_balance(
    filled: Filled, entries_max: int
) -> None:
    seen_pages = 0
    for holder in lively().people[1 : 2 if entries_max < 1_000 else 4]:
        held: dict[str, int] = defaultdict(int)
        for day in days():
            now: dict[str, int] = defaultdict(int)
            for page in pages(filled, holder, day, entries_max=entries_max):
                seen_pages += 1
                opening = page.balances["OPBD" if page.number == 1 else "OPBD INTM"]
                closing = page.balances["CLBD" if page.is_last else "CLBD INTM"]
                assert opening == held[page.currency]
                assert opening + sum(page.moved) == closing
                held[page.currency] = closing
                now[page.currency] += sum(page.moved)
            booked: dict[str, int] = defaultdict(int)
            for time_ms, account, asset, moved in lively().booked:
                if account == holder.account and day_of(time_ms, ZONE) == day:
                    booked[asset] += moved
            assert {k: v for k, v in now.items() if v} == {k: v for k, v in booked.items() if v}
    assert seen_pages > 30


def test_what_waits_is_not_booked_and_cannot_be_spent(filled: Filled) -> None:
    """Reserved funds are still part of the booked balance, because they have not been paid yet."""
    differ = 0
    for holder in lively().people[:2]:
        for day in days():
            for page in pages(filled, holder, day):
                differ += page.balances["CLAV"] != page.balances["CLBD"]
                assert page.balances["CLAV"] <= page.balances["CLBD"]
    assert differ
    newest = town().balance(lively().alice)
    found = pages(filled, lively().alice, today(), WITHIN_DAY)
    assert [each.balances["ITAV"] for each in found if each.currency == "USD"] == [newest]


def test_the_day_that_is_not_over_has_a_report_and_no_statement(filled: Filled) -> None:
    with pytest.raises(Refused) as refused:
        pages(filled, lively().alice, today())
    assert "not ended yet in the books service. Request a camt.052" in refused.value.detail
    for page in pages(filled, lively().alice, today(), WITHIN_DAY):
        assert page.balances["OPBD"] + sum(page.moved) == page.balances["ITBD"]
    with pytest.raises(Refused) as refused:
        pages(filled, lively().alice, today() + timedelta(days=1), WITHIN_DAY)
    assert "has not started yet" in refused.value.detail


def test_accounts_of_other_banks_are_not_told_of(filled: Filled) -> None:
    alice = lively().alice
    with pytest.raises(Refused) as refused:
        pages(filled, Holder(alice.account, BIRCH, alice.key), days()[0])
    assert refused.value.reason is RejectReason.FOREIGN_ACCOUNT


class Store(NoReportData):
    """A fake store with a message for every payment and an IBAN for every account."""

    def __init__(self, *names: str) -> None:
        self._names = names
        self.asked = 0

    def messages(self, connection: Any, payments: Any) -> Any:
        self.asked += 1
        found = sorted(payments)
        names = [self._names[at % len(self._names)] for at in range(len(found))]
        return {each: (one(document(name)), 2) for each, name in zip(found, names, strict=True)}

    def accounts(self, connection: Any, accounts: Any) -> Any:
        return {account: Account(IBAN, None, None) for account in accounts}


@pytest.mark.parametrize("name", [WITHIN_DAY, CLOSED_DAY, SINGLE])
def test_reports_fit_the_published_schemas(filled: Filled, shared_vectors: Path, name: str) -> None:
    folder = shared_vectors / "iso20022" / "xsd"
    if not folder.is_dir():
        pytest.skip(f"no published schemas at {folder}")
    schema = etree.XMLSchema(etree.parse(folder / f"{name}.xsd"))
    paying = ["pacs.008.001.08", "pacs.009.001.08", "pacs.004.001.09", "pain.001.001.09"]
    entries = 0
    for known in (NoReportData(), Store(*paying)):
        for day in days()[:5]:
            for page in pages(filled, lively().alice, day, name, known=known, entries_max=4):
                assert schema.validate(page.root), schema.error_log
                entries += len(page.moved)
    assert entries > 20


def test_an_entry_says_what_the_payments_message_says(filled: Filled) -> None:
    store = Store("pacs.008.001.08")
    found = [
        entry
        for day in days()
        for page in pages(filled, lively().alice, day, known=store)
        for entry in page.root.iter("{*}Ntry")
    ]
    paid = [each for each in found if each.find(".//{*}UETR") is not None]
    assert len(paid) > 5
    for entry in paid:
        assert entry.findtext(".//{*}UETR") == UETR
        assert entry.findtext(".//{*}EndToEndId") == "E-1"
        assert entry.findtext(".//{*}RltdPties/{*}Dbtr/{*}Pty/{*}Nm") == "Müller & Söhne"
        assert entry.findtext(".//{*}RltdPties/{*}Cdtr/{*}Pty/{*}Nm") == "Boulangerie Petit"
        assert entry.findtext(".//{*}Ustrd") == "Invoice 2026-117"
    assert store.asked <= 3 * len(days()), "the store is asked once for a page"


def test_without_a_message_the_ledger_says_who_paid_whom(filled: Filled) -> None:
    alice, others = lively().alice, {each.account.hex() for each in lively().people}
    told = set()
    for day in days():
        for page in pages(filled, alice, day):
            assert page.root.findtext(".//{*}Acct/{*}Prxy/{*}Id") == alice.account.hex()
            assert page.root.findtext(".//{*}Acct/{*}Id/{*}Othr/{*}Id") == f"{ALDER}-1"
            for entry in page.root.iter("{*}Ntry"):
                way = entry.findtext("{*}CdtDbtInd")
                own, other = ("DbtrAcct", "CdtrAcct") if way == "DBIT" else ("CdtrAcct", "DbtrAcct")
                assert entry.findtext(f".//{{*}}{own}/{{*}}Prxy/{{*}}Id") == alice.account.hex()
                told.add(entry.findtext(f".//{{*}}{other}/{{*}}Prxy/{{*}}Id"))
    assert told - {None} == others - {alice.account.hex()}
    assert None in told, "new money comes from nobody's account"


def test_the_same_report_again_has_the_same_ids(filled: Filled) -> None:
    def ids() -> list[str]:
        found = pages(filled, lively().alice, days()[1], entries_max=2)
        return [each.root.findtext(".//{*}MsgId") for each in found]

    assert ids() == ids()
    assert len(set(ids())) == len(ids())
