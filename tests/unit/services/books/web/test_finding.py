"""A clerk can find a payment from partial details, and see whether a rejected one was paid
later.
"""

from urllib.parse import quote

import pytest

from tallystick.network.proofs.payment_details import id_of
from tallystick.services.books.store import payment_references
from tallystick.services.books.web import partial_search
from tallystick.services.books.web.formatting import short
from tallystick.wallet.core.retry_ids import ids_after
from tests.books.ledgers import ALDER, BIRCH, CAP_MINOR, Town
from tests.books.visitor import PagesStage, Visitor

TOO_MUCH = CAP_MINOR + 1
PAID = (
    ("Miete März 7", 41_10),
    ("給与 5", 20_00),
    ("0001", 30_00),
    ("0002", TOO_MUCH),
    ("0003", TOO_MUCH + 1),
    ("0002/again-1", TOO_MUCH + 2),
    ("0002/again-2", 50_00),
    ("0001", 30_00),
)
"""The payments in ledger order, one per block."""


class Office:
    def __init__(self):
        self.town = town = Town()
        self.alice, self.bob = town.open(ALDER), town.open(BIRCH)
        town.seal(town.issues(self.alice, 30_000_00, "EUR"))
        self.pages = []
        for reference, minor in PAID:
            (outcome,) = town.seal(town.pays(self.alice, self.bob, minor, "EUR", id_of(reference)))
            self.pages.append(f"/payments/{outcome.height}-{outcome.index}")


@pytest.fixture(scope="module")
def office():
    return Office()


@pytest.fixture(scope="module")
def stage(office, tmp_path_factory):
    with PagesStage(tmp_path_factory.mktemp("books"), office.town) as running:
        named = [((office.alice.account, id_of(text)), text) for text, _ in PAID]
        running.run(
            running.database.keep(payment_references.store_references, running.vault, named, 1)
        )
        yield running


@pytest.fixture(scope="module")
def clerk(stage, office):
    return Visitor(stage).signed_in(stage.bank(office.alice))


def found(visitor, text):
    page = visitor.open(f"/search?q={quote(text)}")
    return [page.headers["location"]] if page.status == 303 else page.links("/payments/")


@pytest.mark.parametrize(
    "text", ["Miete", "märz miete", "„Miete März 7“", "41,10 Euro", "４１．１０", "۴۱٫۱۰"]
)
def test_a_payment_is_found_by_a_part_of_its_reference_and_by_any_digits(clerk, office, text):
    assert found(clerk, text) == [office.pages[0]]


def test_what_lists_and_spreadsheets_show_of_a_payment_finds_it(clerk, office):
    assert found(clerk, "給与") == [office.pages[1]]
    assert found(clerk, "3") == [office.pages[4]]
    assert found(clerk, f"{id_of('0003').hex()[:8]}…") == [office.pages[4]]
    assert found(clerk, short(office.bob.account)) == office.pages[::-1]
    assert set(found(clerk, "5.1.2026")) >= set(office.pages)
    assert found(clerk, "4.1.2026") == []


def test_a_part_of_a_reference_finds_nothing_for_those_who_may_not_read_it(stage, office):
    for token in (stage.bank(office.bob), stage.supervisor):
        assert found(Visitor(stage).signed_in(token), "Miete") == []


def test_a_search_for_parts_says_how_far_it_came_and_goes_on(clerk, office, monkeypatch):
    monkeypatch.setattr(partial_search, "PAGES", 1)
    monkeypatch.setattr(partial_search, "LIMIT_MAX", len(PAID) - 1)
    page = clerk.open("/search?q=Miete")
    assert "Only payments since 5 Jan 2026" in page.text
    (further,) = page.links("/search?")
    assert clerk.open(further).links("/payments/") == [office.pages[0]]


def test_a_rejected_payment_says_that_it_was_paid_since(clerk, office):
    for rejected in (office.pages[3], office.pages[5]):
        page = clerk.open(rejected)
        assert "Resent and settled. 50.00 EUR" in page.text
        assert "Next step:" not in page.text
        assert office.pages[6] in page.links("/payments/")
    assert "Next step:" in clerk.open(office.pages[4]).text
    treasury = clerk.open(f"/accounts/{office.alice.account.hex()}?day=2026-01-05")
    assert treasury.text.count("Resent and settled") == 2


def test_a_payment_whose_id_was_taken_leads_to_the_first_one(clerk, office):
    page = clerk.open(office.pages[7])
    assert "The original payment with this ID has settled. 30.00 EUR" in page.text
    assert office.pages[2] in page.links("/payments/")


def test_later_attempts_follow_from_any_attempt():
    def following(text):
        return next(ids_after(text, id_of(text)))

    assert following("0002") == id_of("0002/again-1")
    assert following("0002/again-1") == id_of("0002/again-2")
    assert following("ab" * 32 + "/again-1") == id_of("ab" * 32 + "/again-2")


def test_a_list_shows_what_it_had_when_a_day_ended(clerk, office):
    assert office.pages[0] in clerk.open("/payments?day=2026-01-05").links("/payments/")
    before = clerk.open("/payments?day=4.1.2026")
    assert "No payments match these filters" in before.text
    assert 'value="2026-01-04"' in before.html


def test_a_statement_names_the_bank_and_the_year_of_each_entry(clerk, office):
    page = clerk.open(f"/accounts/{office.alice.account.hex()}/statement?period=2026-01")
    assert f"{office.alice.account.hex()} at Alder Bank" in page.text
    assert page.text.count("5 Jan 2026, 09:00:") == 5
