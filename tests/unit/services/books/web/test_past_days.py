"""The page for a past day shows the state at the end of that day, and who has changed which rule
since.
"""

from collections.abc import Iterator

import pytest
from msgspec import structs

from tallystick.network.proofs.governance_records import latest_limits, setting_digest
from tallystick.network.wire.transactions import NewLimit
from tests.books.ledgers import (
    ALDER,
    BIRCH,
    CAP_MINOR,
    AccountHolder,
    FakeLedger,
    make_test_genesis,
)
from tests.books.page_client import PageClient, PagesHarness

DAY_MS = 86_400_000


@pytest.fixture(scope="module")
def scenario() -> tuple[FakeLedger, AccountHolder]:
    """Three days from 5 January 2026. Alice nears her limit on day 1, and it is lowered on days 2
    and 3.
    """
    fake_ledger = FakeLedger()
    alice, bob = fake_ledger.open(ALDER), fake_ledger.open(BIRCH)
    fake_ledger.seal(fake_ledger.make_issue(alice, 100_000_00))
    for _ in range(4):
        fake_ledger.seal(fake_ledger.make_transfer(alice, bob, CAP_MINOR))
    for limit_minor in (4_000_00, 3_000_00):
        fake_ledger.now_ms += DAY_MS
        previous_limit = latest_limits(fake_ledger.limits())[1, "USD", 2]
        fake_ledger.seal(
            fake_ledger.changes(
                limits=(NewLimit(1, "USD", 2, limit_minor, 0, setting_digest(previous_limit)),)
            )
        )
    return fake_ledger, alice


@pytest.fixture(scope="module")
def supervisor(
    scenario: tuple[FakeLedger, AccountHolder], tmp_path_factory: pytest.TempPathFactory
) -> Iterator[PageClient]:
    with PagesHarness(tmp_path_factory.mktemp("books"), scenario[0]) as harness:
        yield PageClient(harness).sign_in(harness.supervisor)


def test_accounts_near_limit_are_listed_on_that_day_only(
    supervisor: PageClient, scenario: tuple[FakeLedger, AccountHolder]
) -> None:
    alice_path = f"/accounts/{scenario[1].account.hex()}"
    first_day_page, last_day_page = (
        supervisor.open(f"/compliance?day=2026-01-0{day}") for day in (5, 7)
    )
    assert alice_path in first_day_page.html
    assert "End of day" in first_day_page.text
    assert alice_path not in last_day_page.html
    assert "hx-get" not in first_day_page.html, "a day that is over does not change any more"
    assert "hx-get" in last_day_page.html


def test_limit_history_shows_author_and_previous_value(supervisor: PageClient) -> None:
    page = supervisor.open("/rules?asset=USD")
    changes = page.text.partition("Change history")[2]
    second_change, first_change = "4,000.00 3,000.00", "5,000.00 4,000.00"
    assert changes.index(second_change) < changes.index(first_change)
    assert "Central Bank 1 signature" in changes
    (link, *_) = [link for link in page.links("/payments/") if "-" in link]
    assert "Download receipt" in supervisor.open(link).text


def test_past_day_shows_limits_in_force_at_its_end(supervisor: PageClient) -> None:
    texts = [
        supervisor.open(f"/rules?day=2026-01-0{day}").text.partition("Change history")[0]
        for day in (5, 6, 7)
    ]
    assert ["3,000.00" in text for text in texts] == [False, False, True]
    assert ["4,000.00" in text for text in texts] == [False, True, False]


@pytest.mark.parametrize(
    ("day", "sentence"),
    [("soon", "'soon' is not a valid date"), ("2027-01-01", "is in the future")],
)
def test_invalid_or_future_day_is_reported(supervisor: PageClient, day: str, sentence: str) -> None:
    page = supervisor.open(f"/compliance?day={day}")
    assert (page.status, sentence in page.text) == (400, True)


def test_past_day_shows_account_and_bank_balances(
    supervisor: PageClient, scenario: tuple[FakeLedger, AccountHolder]
) -> None:
    alice_path = f"/accounts/{scenario[1].account.hex()}"
    accounts_page = supervisor.open("/accounts?day=2026-01-05&asset=USD&least=10.000,00")
    assert "80,000.00 USD" in accounts_page.text
    assert f"{alice_path}?day=2026-01-05" in accounts_page.links("/accounts/")
    page = supervisor.open(f"{alice_path}?day=2026-01-05")
    assert "Balances" in page.text
    assert "Available funds" not in page.text, "a supervisor pays with none of it"
    home_page = supervisor.open("/?day=2026-01-05")
    assert "Network status on Monday, 5 January 2026" in home_page.text
    assert "Money in circulation" in home_page.text


def test_amount_filter_requires_asset(supervisor: PageClient) -> None:
    assert "Select an asset" in supervisor.open("/accounts?least=5").text


def test_day_before_genesis_shows_no_balances(
    supervisor: PageClient, scenario: tuple[FakeLedger, AccountHolder]
) -> None:
    """Holdings are stored per quarter hour, and genesis and the first issue fall in the same
    one.
    """
    assert "USD Central Bank 0.00 0.00 0.00" in supervisor.open("/?day=2026-01-04").text
    assert "USD Central Bank 100,000.00 0.00 100,000.00" in supervisor.open("/?day=2026-01-05").text


def test_bank_account_page_lists_assets_held_only_by_customers(
    supervisor: PageClient, scenario: tuple[FakeLedger, AccountHolder]
) -> None:
    page = supervisor.open(f"/accounts/{scenario[0].get_root_holder(ALDER).account.hex()}")
    assert "USD 0.00 0.00 0.00 0.00 0.00 80,000.00" in page.text


def test_supervisor_page_of_a_past_day_renders_when_every_validator_signed(tmp_path) -> None:
    fake_ledger = FakeLedger(
        structs.replace(make_test_genesis(), members=make_test_genesis().members[:1])
    )
    fake_ledger.seal()
    with PagesHarness(tmp_path, fake_ledger) as harness:
        fake_ledger.now_ms += DAY_MS
        fake_ledger.seal()
        harness.index_new_blocks()
        harness.clock.ms = fake_ledger.now_ms
        page = PageClient(harness).sign_in(harness.token("read:all")).open("/?day=2026-01-05")
    assert page.status == 200
    assert "node-0 Central Bank block 1" in page.text
    assert "without a recent signature" not in page.text
