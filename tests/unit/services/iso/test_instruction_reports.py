"""Reports and notifications show splits, authorizations, deals, seizures and redemptions."""

from pathlib import Path

from lxml import etree

from tallystick.network.iso20022.camt_writer import SINGLE, WITHIN_DAY
from tallystick.services.books.cursor import Place
from tallystick.services.iso.account_reports import Reporter, ReportFile
from tallystick.services.iso.notifications import Notifier
from tallystick.services.iso.outbox import FolderOutbox
from tallystick.services.iso.payment_lookup import settled
from tests.books.ledgers import ALDER, CENTRAL, Holder, Town
from tests.books.settlement import settlement_town
from tests.unit.network.iso20022.test_status_writer import judged, texts
from tests.unit.services.books.queries.conftest import Filled
from tests.unit.services.iso.statements import BY, ZONE, Page, minor, page_of, pages

__all__ = ["judged"]


def town() -> Town:
    return settlement_town().town


def dollars(filled: Filled, holder: Holder, name: str = WITHIN_DAY, **more: int) -> list[Page]:
    return [it for it in pages(filled, holder, None, name, **more) if it.currency == "USD"]


def notes(page: Page) -> list[tuple[str, int]]:
    entries = page.root.findall(".//{*}Ntry")
    return [(note, minor(it)) for it in entries if (note := it.findtext("{*}AddtlNtryInf"))]


def test_every_accounts_entries_add_up_to_its_ledger_balance(filled, judged):
    made = settlement_town()
    for holder in (*made.people, town().root(CENTRAL)):
        for page in pages(filled, holder, None, WITHIN_DAY):
            judged(etree.tostring(page.root))
            assert page.balances["OPBD"] + sum(page.moved) == page.balances["ITBD"]
            assert page.balances["ITAV"] == town().balance(holder, page.currency)
            references = texts(page.root, "NtryRef")
            assert len(set(references)) == len(references)


def test_an_authorization_is_pending_until_the_captured_amount_is_booked(filled):
    made = settlement_town()
    (payer,), (payee,) = dollars(filled, made.alice), dollars(filled, made.shop)
    assert notes(payer) == [
        ("Capture of an authorization", -95_00),
        ("Seizure", -100_00),
        ("Authorization awaiting capture", -33_00),
    ]
    # The split that is held for review reserves 800.00, and is shown to neither side.
    assert payer.balances["ITBD"] - payer.balances["ITAV"] == 33_00 + 800_00
    assert (payee.moved, payee.pending) == ([10_00, 1, 95_00], [33_00])
    assert dollars(filled, made.alice, SINGLE)[0].pending == []


def test_a_deal_is_booked_in_both_currencies_and_an_open_side_is_pending(filled):
    euro, dollar = pages(filled, settlement_town().carol, None, WITHIN_DAY)
    assert (euro.moved[-1], euro.pending) == (-50_00, [-50_00])
    assert (dollar.moved[-2:], dollar.pending) == ([55_00, 100_00], [])


def test_a_redemption_is_a_debit(filled):
    assert notes(*dollars(filled, town().root(CENTRAL))) == [("Redemption", -500_00)]


def test_pending_entries_continue_on_further_pages(filled):
    alice = settlement_town().alice
    (whole,), paged = dollars(filled, alice), dollars(filled, alice, entries_max=1)
    assert [it for page in paged for it in page.moved] == whole.moved
    assert [it for page in paged for it in page.pending] == whole.pending
    assert paged[-1].balances["ITBD"] == whole.balances["ITBD"]


def test_each_leg_of_a_split_has_its_own_notification(filled, tmp_path: Path):
    alice = settlement_town().alice
    reporter = Reporter(filled.books, ALDER, BY, ZONE)
    notifier = Notifier(
        reporter, FolderOutbox(tmp_path / "out"), frozenset({alice.account}), Place(0, 0)
    )
    filled.run(notifier.run(once=True))
    files = [page_of(ReportFile("", it.read_bytes())) for it in (tmp_path / "out").glob("*.xml")]
    notified = [minor for page in files if page.currency == "USD" for minor in page.moved]
    assert sorted(notified) == sorted(dollars(filled, alice)[0].moved)
    assert {-90_00, -10_00} < set(notified)


def test_a_seizure_is_not_mistaken_for_the_holders_payment_with_the_same_id(filled):
    made = settlement_town()
    (page,) = dollars(filled, made.alice)
    assert str(made.places["seized"]) in texts(page.root, "NtryRef")

    def id_at(look):
        payments = look.tables.payments
        rows = payments.select().where(payments.c.position == made.places["seized"].position)
        return look.connection.execute(rows).first().id

    assert filled.ask(settled, [filled.ask(id_at)], made.alice.account) == []
