"""Statements follow business dates in a currency that has a calendar."""

from datetime import timedelta
from functools import cache

from lxml import etree

from tallystick.network.iso20022.camt_writer import WITHIN_DAY
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.transactions import Instruction, Leg
from tallystick.network.wire.transactions.instructions import InstructionOption
from tallystick.network.wire.transactions.queues import BusinessDay, SetCalendar, date_number
from tallystick.services.books.cursor import Place
from tallystick.services.books.queries.periods import day_of
from tallystick.services.iso.account_reports import Reporter
from tallystick.services.iso.notifications import Notifier
from tallystick.services.iso.outbox import FolderOutbox
from tests.books.ledgers import ALDER, BIRCH, CENTRAL, Town
from tests.unit.network.iso20022.test_status_writer import texts
from tests.unit.services.iso.statements import BY, ZONE, pages

MINUTE_MS = 60_000
TODAY = day_of(Town().now_ms, ZONE)
NEXT = TODAY + timedelta(days=3)


@cache
def town() -> Town:
    """A ledger on which the USD day closes after a minute, and `NEXT` opens a minute later."""
    made = Town()
    for level in range(2, 7):
        made.raise_level(level)
    payer, payee, start_ms = made.root(ALDER), made.root(BIRCH), made.now_ms
    days = (
        BusinessDay(date_number(TODAY), start_ms, *[start_ms + MINUTE_MS] * 3),
        BusinessDay(date_number(NEXT), start_ms + 2 * MINUTE_MS, *[start_ms + 9 * MINUTE_MS] * 3),
    )
    calendar = SetCalendar(
        **made._common(made.root(CENTRAL)), asset="USD", days=days, replaces=ZERO
    )
    made.seal(made.purse.sign(calendar, CENTRAL))
    made.seal(made.issues(payer, 10_00, "USD"), made.issues(payer, 10_00, "EUR"))
    made.now_ms += 2 * MINUTE_MS
    made.seal()
    made.seal(made.pays(payer, payee, 3_00, "USD"), made.pays(payer, payee, 4_00, "EUR"))
    queued = Instruction(
        **made._common(payer),
        legs=(Leg(payer.account, payee.account, "USD", 50_00),),
        settle_by_ms=made.now_ms + MINUTE_MS,
        options=int(InstructionOption.MAY_QUEUE),
    )
    made.seal(made.purse.sign(queued, payer.key))
    return made


def test_a_statement_is_available_at_the_close(filled):
    (dollar,) = pages(filled, town().root(ALDER), TODAY)  # the euro day lasts until midnight
    assert (dollar.currency, dollar.moved, dollar.balances["CLBD"]) == ("USD", [10_00], 10_00)
    euro, latest = pages(filled, town().root(ALDER), None)
    assert latest.balances == dollar.balances
    assert latest.moved == [10_00]
    assert set(texts(euro.root, "Dt")) - {None} == {(TODAY - timedelta(days=1)).isoformat()}


def test_what_follows_the_close_belongs_to_the_next_business_date(filled):
    euro, dollar = pages(filled, town().root(ALDER), None, WITHIN_DAY)
    assert (euro.moved, dollar.moved, dollar.balances["OPBD"]) == ([10_00, -4_00], [-3_00], 10_00)
    assert dollar.root.findtext(".//{*}BookgDt/{*}Dt") == NEXT.isoformat()


def test_a_queued_payment_is_pending_only_for_its_payer_and_reserves_nothing(filled):
    _, payer = pages(filled, town().root(ALDER), None, WITHIN_DAY)
    _, payee = pages(filled, town().root(BIRCH), None, WITHIN_DAY)
    assert (payer.pending, payer.balances["ITAV"], payee.pending) == ([-50_00], 7_00, [])


def test_a_notification_has_the_business_date(filled, tmp_path):
    reporter = Reporter(filled.books, BIRCH, BY, ZONE)
    filled.run(Notifier(reporter, FolderOutbox(tmp_path / "out"), begin=Place(0, 0)).run(once=True))
    roots = [etree.parse(it) for it in (tmp_path / "out").glob("*.xml")]
    dates = {it.findtext(".//{*}Ccy"): it.findtext(".//{*}ValDt/{*}Dt") for it in roots}
    assert dates == {"EUR": TODAY.isoformat(), "USD": NEXT.isoformat()}
