"""Reports and notifications show splits, authorizations, deals, seizures and redemptions."""

from pathlib import Path

from lxml import etree

from tallystick.network.iso20022.camt_writer import INTRADAY_REPORT, NOTIFICATION
from tallystick.services.database.cursor import LedgerPosition
from tallystick.services.iso.payment.payment_lookup import find_settled_payments
from tallystick.services.iso.reports.account_reports import Reporter, ReportFile
from tests.books.ledgers import ALDER, CENTRAL, AccountHolder, FakeLedger
from tests.books.populated_books import PopulatedBooks
from tests.books.settlement import shared_settlement_scenario
from tests.unit.network.iso20022.status_samples import find_texts, validate_xml
from tests.unit.services.iso.statements import (
    WRITER,
    ZONE,
    StatementPage,
    fetch_pages,
    parse_page,
    signed_amount_minor,
    write_notifications,
)

__all__ = ["validate_xml"]


def fake_ledger() -> FakeLedger:
    return shared_settlement_scenario().fake_ledger


def usd_pages(
    populated_books: PopulatedBooks,
    holder: AccountHolder,
    name: str = INTRADAY_REPORT,
    **options: int,
) -> list[StatementPage]:
    return [
        page
        for page in fetch_pages(populated_books, holder, None, name, **options)
        if page.currency == "USD"
    ]


def entry_notes(page: StatementPage) -> list[tuple[str, int]]:
    entries = page.root.findall(".//{*}Ntry")
    return [
        (note, signed_amount_minor(entry))
        for entry in entries
        if (note := entry.findtext("{*}AddtlNtryInf"))
    ]


def test_entries_add_up_to_ledger_balance(populated_books, validate_xml):
    scenario = shared_settlement_scenario()
    for holder in (*scenario.people, fake_ledger().get_root_holder(CENTRAL)):
        for page in fetch_pages(populated_books, holder, None, INTRADAY_REPORT):
            validate_xml(etree.tostring(page.root))
            assert page.balances["OPBD"] + sum(page.moved) == page.balances["ITBD"]
            blocked_minor = 200_00 if (holder, page.currency) == (scenario.alice, "USD") else 0
            assert page.balances["ITAV"] + blocked_minor == fake_ledger().balance(
                holder, page.currency
            )
            references = find_texts(page.root, "NtryRef")
            assert len(set(references)) == len(references)


def test_authorization_is_pending_until_captured(populated_books):
    scenario = shared_settlement_scenario()
    (payer,), (payee,) = (
        usd_pages(populated_books, scenario.alice),
        usd_pages(populated_books, scenario.shop),
    )
    assert entry_notes(payer) == [
        ("Capture of an authorization", -95_00),
        ("Seizure", -100_00),
        ("Authorization awaiting capture", -33_00),
    ]
    # The split that is held for review reserves 800.00, and is shown to neither side.
    # The authority's order still blocks 200.00.
    assert payer.balances["ITBD"] - payer.balances["ITAV"] == 33_00 + 800_00 + 200_00
    assert (payee.moved, payee.pending) == ([10_00, 1, 95_00], [33_00])
    assert usd_pages(populated_books, scenario.alice, NOTIFICATION)[0].pending == []


def test_deal_is_booked_in_both_currencies_and_unmatched_side_is_pending(populated_books):
    euro, dollar = fetch_pages(
        populated_books, shared_settlement_scenario().carol, None, INTRADAY_REPORT
    )
    assert (euro.moved[-1], euro.pending) == (-50_00, [-50_00])
    assert (dollar.moved[-2:], dollar.pending) == ([55_00, 100_00], [])


def test_redemption_is_reported_as_debit(populated_books):
    assert entry_notes(*usd_pages(populated_books, fake_ledger().get_root_holder(CENTRAL))) == [
        ("Redemption", -500_00)
    ]


def test_pending_entries_continue_on_further_pages(populated_books):
    alice = shared_settlement_scenario().alice
    (single_page,), paged = (
        usd_pages(populated_books, alice),
        usd_pages(populated_books, alice, entries_max=1),
    )
    assert [amount for page in paged for amount in page.moved] == single_page.moved
    assert [amount for page in paged for amount in page.pending] == single_page.pending
    assert paged[-1].balances["ITBD"] == single_page.balances["ITBD"]


def test_each_split_leg_has_own_notification(populated_books, tmp_path: Path):
    alice = shared_settlement_scenario().alice
    reporter = Reporter(populated_books.books, ALDER, WRITER, ZONE)
    accounts, begin = frozenset({alice.account}), LedgerPosition(0, 0)
    paths = populated_books.run(write_notifications(reporter, tmp_path, accounts, begin))
    files = [parse_page(ReportFile("", path.read_bytes())) for path in paths]
    notified = [minor for page in files if page.currency == "USD" for minor in page.moved]
    assert sorted(notified) == sorted(usd_pages(populated_books, alice)[0].moved)
    assert {-90_00, -10_00} < set(notified)


def test_seizure_is_not_confused_with_payment_of_same_id(populated_books):
    scenario = shared_settlement_scenario()
    (page,) = usd_pages(populated_books, scenario.alice)
    assert str(scenario.places["seized"]) in find_texts(page.root, "NtryRef")

    def read_seizure_id(snapshot):
        payments = snapshot.tables.payments
        rows = payments.select().where(payments.c.position == scenario.places["seized"].position)
        return snapshot.connection.execute(rows).first().id

    assert (
        populated_books.ask(
            find_settled_payments, [populated_books.ask(read_seizure_id)], scenario.alice.account
        )
        == []
    )
