"""An officer can filter and page through the payments that an AML rule blocked."""

from collections.abc import Iterator

import pytest

from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.queries import index_scan
from tallystick.services.books.visibility import RULED
from tallystick.services.books.web import blocked_payments
from tests.books.ledgers import ALDER, BIRCH, CAP_MINOR, CEDAR, Holder, Town
from tests.books.visitor import PagesStage, Seen, Visitor

CAP, NO_LIMIT = "CAP_PER_PAYMENT", "MISSING_RULE"
STOPPED = [(ALDER, CAP)] * 4 + [(BIRCH, NO_LIMIT), (ALDER, NO_LIMIT), (BIRCH, CAP), (ALDER, CAP)]
"""The payer's bank and the rejection reason of each blocked payment."""


class Office:
    """The web pages for these payments, with three signed-in users."""

    def __init__(self, stage: PagesStage, places: list[str], alice: Holder) -> None:
        self.places = places
        self.supervisor = Visitor(stage).signed_in(stage.supervisor)
        self.birch = Visitor(stage).signed_in(stage.token("read:own", BIRCH))
        self.alice = Visitor(stage).signed_in(stage.customer(alice))

    def listed(self, page: Seen) -> list[int]:
        """Return the indexes into `STOPPED` of the payments on the page, in display order."""
        links = [link.removeprefix("/payments/") for link in page.links("/payments/")]
        return [self.places.index(link) for link in links]


@pytest.fixture(scope="module")
def office(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Office]:
    town = Town()
    alice, bob = town.open(ALDER), town.open(BIRCH)
    sides = {ALDER: (alice, bob), BIRCH: (bob, alice)}
    money = {CAP: (CAP_MINOR + 1, "USD"), NO_LIMIT: (7_00, "CHF")}
    outcomes = town.seal(*(town.pays(*sides[bank], *money[why]) for bank, why in STOPPED))
    with PagesStage(tmp_path_factory.mktemp("books"), town) as stage:
        yield Office(stage, [f"{each.height}-{each.index}" for each in outcomes], alice)


@pytest.mark.parametrize(
    ("query", "wanted"),
    [
        ("reason=&bank=", [0, 1, 2, 3, 4, 5, 6, 7]),
        ("reason=+missing_rule", [4, 5]),
        (f"bank={BIRCH}", [4, 6]),
        (f"reason={CAP}&bank={BIRCH}", [6]),
    ],
)
def test_a_supervisor_narrows_by_rule_and_by_the_payers_bank(
    office: Office, query: str, wanted: list[int]
) -> None:
    page = office.supervisor.open(f"/compliance?{query}")
    assert office.listed(page) == wanted
    assert "8 payments blocked by a rule" in page.text


def test_every_reason_of_a_rule_can_be_chosen() -> None:
    assert blocked_payments.REASONS.keys() == RULED | {
        RejectReason.DECLINED,
        RejectReason.LIMIT_EXCEEDED,
    }


def test_the_form_and_the_other_days_keep_what_was_chosen(office: Office) -> None:
    page = office.supervisor.open(f"/compliance?reason={CAP}&bank={CEDAR}")
    assert "No blocked payments match these filters." in page.text
    assert f'value="{CAP}" selected' in page.html
    assert f'value="{CEDAR}" selected' in page.html
    assert page.links(f"/compliance?reason={CAP}&bank={CEDAR}&day=")
    assert "Birch & Sons <Bank>" in page.text


def test_no_filter_shows_what_is_not_the_viewers_to_see(office: Office) -> None:
    page = office.birch.open("/compliance")
    assert office.listed(page) == [4, 6]
    assert ('name="reason"' in page.html, 'name="bank"' in page.html) == (True, False)
    paid_to_us, nothing = (office.birch.open(f"/compliance?bank={bank}") for bank in (ALDER, CEDAR))
    assert (office.listed(paid_to_us), paid_to_us.text) == ([], nothing.text)
    own, none = (office.alice.open(f"/compliance?reason={code}") for code in (CAP, "ROLLING_TOTAL"))
    assert (office.listed(own), own.text) == ([], none.text)


@pytest.mark.parametrize(
    ("query", "sentence"),
    [
        ("reason=<b>x", "Unknown rule reason '<b>x'."),
        ("reason=INSUFFICIENT_FUNDS", "Unknown rule reason 'INSUFFICIENT_FUNDS'."),
        ("bank=<b>x", "Unknown bank '<b>x'."),
        ("rule=R01", "Unknown filter 'rule'"),
        ("after=<b>x", "This filter was ignored."),
    ],
)
def test_a_filter_that_cannot_be_read_is_named_and_left_out(
    office: Office, query: str, sentence: str
) -> None:
    page = office.supervisor.open(f"/compliance?{query}")
    assert sentence in page.text
    assert "<b>x" not in page.html
    assert len(office.listed(page)) == len(STOPPED)


@pytest.mark.parametrize(
    ("query", "wanted"),
    [("", [0, 1, 2, 3, 4, 5, 6, 7]), (f"bank={ALDER}", [0, 1, 2, 3, 5, 7]), (f"bank={BIRCH}", [4, 6])],
)  # fmt: skip
def test_pages_leave_nothing_out_however_short_they_and_the_searches_are(
    office: Office, monkeypatch: pytest.MonkeyPatch, query: str, wanted: list[int]
) -> None:
    monkeypatch.setattr(blocked_payments, "ROWS", 3)
    monkeypatch.setattr(index_scan, "STEPS", (2 * index_scan.SCATTERED,))
    found, pages, addresses = [], 0, [f"/compliance?{query}"]
    while addresses:
        page = office.supervisor.open(addresses[0].removesuffix("#ruled"))
        found, pages = found + office.listed(page), pages + 1
        addresses = [link for link in page.links("/compliance?") if "after=" in link]
        assert "within the limits" not in page.text
    assert (found, pages > 2) == (wanted, True)
