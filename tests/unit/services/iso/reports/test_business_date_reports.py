"""Statements follow business dates in a currency that has a calendar."""

from datetime import timedelta
from functools import cache

from lxml import etree

from tallystick.network.iso20022.camt_writer import INTRADAY_REPORT
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.transactions import Instruction, Leg
from tallystick.network.wire.transactions.instructions import InstructionOption
from tallystick.network.wire.transactions.queues import BusinessDay, SetCalendar, date_to_number
from tallystick.services.database.cursor import LedgerPosition
from tallystick.services.database.queries.periods import local_date
from tallystick.services.iso.reports.account_reports import Reporter
from tests.books.ledgers import ALDER, BIRCH, CENTRAL, FakeLedger
from tests.unit.network.iso20022.status_samples import find_texts
from tests.unit.services.iso.statements import WRITER, ZONE, fetch_pages, write_notifications

MINUTE_MS = 60_000
TODAY = local_date(FakeLedger().now_ms, ZONE)
NEXT = TODAY + timedelta(days=3)


@cache
def fake_ledger() -> FakeLedger:
    """A ledger on which the USD day closes after a minute, and `NEXT` opens a minute later."""
    ledger = FakeLedger()
    payer, payee, start_ms = (
        ledger.get_root_holder(ALDER),
        ledger.get_root_holder(BIRCH),
        ledger.now_ms,
    )
    days = (
        BusinessDay(date_to_number(TODAY), start_ms, *[start_ms + MINUTE_MS] * 3),
        BusinessDay(
            date_to_number(NEXT), start_ms + 2 * MINUTE_MS, *[start_ms + 9 * MINUTE_MS] * 3
        ),
    )
    calendar = SetCalendar(
        **ledger._next_common_fields(ledger.get_root_holder(CENTRAL)),
        asset="USD",
        days=days,
        replaces=ZERO,
    )
    ledger.seal(ledger.purse.sign(calendar, CENTRAL))
    ledger.seal(ledger.make_issue(payer, 10_00, "USD"), ledger.make_issue(payer, 10_00, "EUR"))
    ledger.now_ms += 2 * MINUTE_MS
    ledger.seal()
    ledger.seal(
        ledger.make_transfer(payer, payee, 3_00, "USD"),
        ledger.make_transfer(payer, payee, 4_00, "EUR"),
    )
    queued = Instruction(
        **ledger._next_common_fields(payer),
        legs=(Leg(payer.account, payee.account, "USD", 50_00),),
        settle_by_ms=ledger.now_ms + MINUTE_MS,
        options=int(InstructionOption.MAY_QUEUE),
    )
    ledger.seal(ledger.purse.sign(queued, payer.key))
    return ledger


def test_statement_is_available_at_close_of_business_day(populated_books):
    (dollar,) = fetch_pages(
        populated_books, fake_ledger().get_root_holder(ALDER), TODAY
    )  # the euro day lasts until midnight
    assert (dollar.currency, dollar.moved, dollar.balances["CLBD"]) == ("USD", [10_00], 10_00)
    euro, latest = fetch_pages(populated_books, fake_ledger().get_root_holder(ALDER), None)
    assert latest.balances == dollar.balances
    assert latest.moved == [10_00]
    assert set(find_texts(euro.root, "Dt")) - {None} == {(TODAY - timedelta(days=1)).isoformat()}


def test_entries_after_close_get_next_business_date(populated_books):
    euro, dollar = fetch_pages(
        populated_books, fake_ledger().get_root_holder(ALDER), None, INTRADAY_REPORT
    )
    assert (euro.moved, dollar.moved, dollar.balances["OPBD"]) == ([10_00, -4_00], [-3_00], 10_00)
    assert dollar.root.findtext(".//{*}BookgDt/{*}Dt") == NEXT.isoformat()


def test_queued_payment_is_pending_only_for_payer(populated_books):
    _, payer = fetch_pages(
        populated_books, fake_ledger().get_root_holder(ALDER), None, INTRADAY_REPORT
    )
    _, payee = fetch_pages(
        populated_books, fake_ledger().get_root_holder(BIRCH), None, INTRADAY_REPORT
    )
    assert (payer.pending, payer.balances["ITAV"], payee.pending) == ([-50_00], 7_00, [])


def test_notification_has_business_date(populated_books, tmp_path):
    reporter = Reporter(populated_books.books, BIRCH, WRITER, ZONE)
    files = populated_books.run(write_notifications(reporter, tmp_path, begin=LedgerPosition(0, 0)))
    roots = list(map(etree.parse, files))
    dates = {root.findtext(".//{*}Ccy"): root.findtext(".//{*}ValDt/{*}Dt") for root in roots}
    assert dates == {"EUR": TODAY.isoformat(), "USD": NEXT.isoformat()}
