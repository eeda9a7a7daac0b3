"""The page for a past day shows the state at the end of that day, and who has changed which rule
since.
"""

from collections.abc import Iterator

import pytest
from msgspec import structs

from tallystick.network.proofs.governance_records import latest, replaced
from tallystick.network.wire.transactions import NewLimit
from tests.books.ledgers import ALDER, BIRCH, CAP_MINOR, Holder, Town, town_genesis
from tests.books.visitor import PagesStage, Visitor

DAY_MS = 86_400_000


@pytest.fixture(scope="module")
def lived() -> tuple[Town, Holder]:
    """Three days from 5 January 2026. Alice nears her limit on day 1, and it is lowered on days 2
    and 3.
    """
    town = Town()
    alice, bob = town.open(ALDER), town.open(BIRCH)
    town.raise_level()
    town.seal(town.issues(alice, 100_000_00))
    for _ in range(4):
        town.seal(town.pays(alice, bob, CAP_MINOR))
    for minor in (4_000_00, 3_000_00):
        town.now_ms += DAY_MS
        before = latest(town.limits())[1, "USD", 2]
        town.seal(town.changes(limits=(NewLimit(1, "USD", 2, minor, 0, replaced(before)),)))
    return town, alice


@pytest.fixture(scope="module")
def supervisor(
    lived: tuple[Town, Holder], tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Visitor]:
    with PagesStage(tmp_path_factory.mktemp("books"), lived[0]) as stage:
        yield Visitor(stage).signed_in(stage.supervisor)


def test_accounts_near_a_limit_stand_under_the_day_on_which_they_were(
    supervisor: Visitor, lived: tuple[Town, Holder]
) -> None:
    alice = f"/accounts/{lived[1].account.hex()}"
    first, last = (supervisor.open(f"/compliance?day=2026-01-0{day}") for day in (5, 7))
    assert alice in first.html
    assert "End of day" in first.text
    assert alice not in last.html
    assert "hx-get" not in first.html, "a day that is over does not change any more"
    assert "hx-get" in last.html


def test_an_auditor_reads_who_changed_a_limit_and_what_it_was_before(supervisor: Visitor) -> None:
    page = supervisor.open("/rules?asset=USD")
    changes = page.text.partition("Change history")[2]
    second, first = "4,000.00 3,000.00", "5,000.00 4,000.00"
    assert changes.index(second) < changes.index(first)
    assert "Central Bank 1 signature" in changes
    (link, *_) = [link for link in page.links("/payments/") if "-" in link]
    assert "Download receipt" in supervisor.open(link).text


def test_the_limits_of_a_day_are_those_in_force_when_it_ended(supervisor: Visitor) -> None:
    shown = [supervisor.open(f"/rules?day=2026-01-0{day}").text.partition("Change history")[0] for day in (5, 6, 7)]  # fmt: skip
    assert ["3,000.00" in each for each in shown] == [False, False, True]
    assert ["4,000.00" in each for each in shown] == [False, True, False]


@pytest.mark.parametrize(
    ("day", "sentence"),
    [("soon", "'soon' is not a valid date"), ("2027-01-01", "is in the future")],
)
def test_a_day_that_cannot_be_shown_is_named(supervisor: Visitor, day: str, sentence: str) -> None:
    page = supervisor.open(f"/compliance?day={day}")
    assert (page.status, sentence in page.text) == (400, True)


def test_accounts_and_banks_stand_with_what_they_held_on_a_day(
    supervisor: Visitor, lived: tuple[Town, Holder]
) -> None:
    alice = f"/accounts/{lived[1].account.hex()}"
    then = supervisor.open("/accounts?day=2026-01-05&asset=USD&least=10.000,00")
    assert "80,000.00 USD" in then.text
    assert f"{alice}?day=2026-01-05" in then.links("/accounts/")
    page = supervisor.open(f"{alice}?day=2026-01-05")
    assert "Balances" in page.text
    assert "Available funds" not in page.text, "a supervisor pays with none of it"
    first = supervisor.open("/?day=2026-01-05")
    assert "Network status on Monday, 5 January 2026" in first.text
    assert "Money in circulation" in first.text


def test_an_amount_without_an_asset_is_asked_back(supervisor: Visitor) -> None:
    assert "Select an asset" in supervisor.open("/accounts?least=5").text


def test_before_the_founding_there_was_no_money(
    supervisor: Visitor, lived: tuple[Town, Holder]
) -> None:
    """Holdings are stored per quarter hour, and genesis and the first issue fall in the same
    one.
    """
    assert "USD Central Bank 0.00 0.00 0.00" in supervisor.open("/?day=2026-01-04").text
    assert "USD Central Bank 100,000.00 0.00 100,000.00" in supervisor.open("/?day=2026-01-05").text


def test_a_treasurer_sees_the_assets_that_only_his_customers_hold(
    supervisor: Visitor, lived: tuple[Town, Holder]
) -> None:
    page = supervisor.open(f"/accounts/{lived[0].root(ALDER).account.hex()}")
    assert "USD 0.00 0.00 0.00 0.00 0.00 80,000.00" in page.text


def test_supervisor_page_of_a_past_day_renders_when_every_validator_signed(tmp_path) -> None:
    town = Town(structs.replace(town_genesis(), members=town_genesis().members[:1]))
    town.seal()
    with PagesStage(tmp_path, town) as stage:
        town.now_ms += DAY_MS
        town.seal()
        stage.take()
        stage.clock.ms = town.now_ms
        page = Visitor(stage).signed_in(stage.token("read:all")).open("/?day=2026-01-05")
    assert page.status == 200
    assert "node-0 Central Bank block 1" in page.text
    assert "without a recent signature" not in page.text
