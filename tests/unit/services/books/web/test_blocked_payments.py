"""An officer can filter and page through the payments that an AML rule blocked."""

from collections.abc import Iterator

import pytest

from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.compliance import blocked_payments
from tallystick.services.database.queries import index_scan
from tallystick.services.database.visibility import AML_REJECTION_REASONS
from tests.books.ledgers import ALDER, BIRCH, CAP_MINOR, CEDAR, AccountHolder, FakeLedger
from tests.books.page_client import PageClient, PageResponse, PagesHarness

CAP, NO_LIMIT = "CAP_PER_PAYMENT", "MISSING_RULE"
BLOCKED = [(ALDER, CAP)] * 4 + [(BIRCH, NO_LIMIT), (ALDER, NO_LIMIT), (BIRCH, CAP), (ALDER, CAP)]
"""The payer's bank and the rejection reason of each blocked payment."""


class SignedInUsers:
    """The web pages for these payments, with three signed-in users."""

    def __init__(self, harness: PagesHarness, positions: list[str], alice: AccountHolder) -> None:
        self.positions = positions
        self.supervisor = PageClient(harness).sign_in(harness.supervisor)
        self.birch = PageClient(harness).sign_in(harness.token("read:own", BIRCH))
        self.alice = PageClient(harness).sign_in(harness.customer(alice))

    def listed(self, page: PageResponse) -> list[int]:
        """Return the indexes into `BLOCKED` of the payments on the page, in display order."""
        links = [link.removeprefix("/payments/") for link in page.links("/payments/")]
        return [self.positions.index(link) for link in links]


@pytest.fixture(scope="module")
def users(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SignedInUsers]:
    ledger = FakeLedger()
    alice, bob = ledger.open(ALDER), ledger.open(BIRCH)
    sides = {ALDER: (alice, bob), BIRCH: (bob, alice)}
    amounts = {CAP: (CAP_MINOR + 1, "USD"), NO_LIMIT: (7_00, "CHF")}
    outcomes = ledger.seal(
        *(ledger.make_transfer(*sides[bank], *amounts[reason]) for bank, reason in BLOCKED)
    )
    with PagesHarness(tmp_path_factory.mktemp("books"), ledger) as harness:
        yield SignedInUsers(
            harness, [f"{outcome.height}-{outcome.index}" for outcome in outcomes], alice
        )


@pytest.mark.parametrize(
    ("query", "wanted"),
    [
        ("reason=&bank=", [0, 1, 2, 3, 4, 5, 6, 7]),
        ("reason=+missing_rule", [4, 5]),
        (f"bank={BIRCH}", [4, 6]),
        (f"reason={CAP}&bank={BIRCH}", [6]),
    ],
)
def test_supervisor_filters_by_rule_and_payer_bank(
    users: SignedInUsers, query: str, wanted: list[int]
) -> None:
    page = users.supervisor.open(f"/compliance?{query}")
    assert users.listed(page) == wanted
    assert "8 payments blocked by a rule" in page.text


def test_every_rule_reason_is_selectable() -> None:
    assert blocked_payments.REASONS.keys() == AML_REJECTION_REASONS | {
        RejectReason.DECLINED,
        RejectReason.LIMIT_EXCEEDED,
    }


def test_form_and_day_links_keep_filters(users: SignedInUsers) -> None:
    page = users.supervisor.open(f"/compliance?reason={CAP}&bank={CEDAR}")
    assert "No blocked payments match these filters." in page.text
    assert f'value="{CAP}" selected' in page.html
    assert f'value="{CEDAR}" selected' in page.html
    assert page.links(f"/compliance?reason={CAP}&bank={CEDAR}&day=")
    assert "Birch & Sons <Bank>" in page.text


def test_filters_do_not_reveal_hidden_payments(users: SignedInUsers) -> None:
    page = users.birch.open("/compliance")
    assert users.listed(page) == [4, 6]
    assert ('name="reason"' in page.html, 'name="bank"' in page.html) == (True, False)
    incoming_page, empty_page = (
        users.birch.open(f"/compliance?bank={bank}") for bank in (ALDER, CEDAR)
    )
    assert (users.listed(incoming_page), incoming_page.text) == ([], empty_page.text)
    own_page, no_match_page = (
        users.alice.open(f"/compliance?reason={code}") for code in (CAP, "ROLLING_TOTAL")
    )
    assert (users.listed(own_page), own_page.text) == ([], no_match_page.text)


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
def test_invalid_filter_is_reported_and_ignored(
    users: SignedInUsers, query: str, sentence: str
) -> None:
    page = users.supervisor.open(f"/compliance?{query}")
    assert sentence in page.text
    assert "<b>x" not in page.html
    assert len(users.listed(page)) == len(BLOCKED)


@pytest.mark.parametrize(
    ("query", "wanted"),
    [
        ("", [0, 1, 2, 3, 4, 5, 6, 7]),
        (f"bank={ALDER}", [0, 1, 2, 3, 5, 7]),
        (f"bank={BIRCH}", [4, 6]),
    ],
)
def test_paging_omits_nothing_with_small_limits(
    users: SignedInUsers, monkeypatch: pytest.MonkeyPatch, query: str, wanted: list[int]
) -> None:
    monkeypatch.setattr(blocked_payments, "PAGE_SIZE", 3)
    monkeypatch.setattr(index_scan, "SCAN_STEP_ROWS", (2 * index_scan.SCATTERED_ROW_COST,))
    indexes, page_count, urls = [], 0, [f"/compliance?{query}"]
    while urls:
        page = users.supervisor.open(urls[0].removesuffix("#ruled"))
        indexes, page_count = indexes + users.listed(page), page_count + 1
        urls = [link for link in page.links("/compliance?") if "after=" in link]
        assert "within the limits" not in page.text
    assert (indexes, page_count > 2) == (wanted, True)
