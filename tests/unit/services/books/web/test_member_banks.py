"""Pages, routes and metrics show the banks' status, their key recoveries and their history."""

from collections.abc import Iterator

import pytest

from tests.books.ledgers import ALDER, BIRCH
from tests.books.member_banks import ELM, ELM_NAME, NEW_CAP_MINOR, shared_bank_scenario
from tests.books.page_client import PageClient, PagesHarness

BIRCH_NAME = "Birch & Sons <Bank>"


@pytest.fixture(scope="module")
def harness(tmp_path_factory: pytest.TempPathFactory) -> Iterator[PagesHarness]:
    with PagesHarness(
        tmp_path_factory.mktemp("books"), shared_bank_scenario().fake_ledger
    ) as running:
        yield running


def open_as(harness: PagesHarness, bank: int | None, path: str) -> str:
    token = harness.supervisor if bank is None else harness.token("read:own", bank)
    return PageClient(harness).sign_in(token).open(path).text


def test_supervision_page_has_a_line_per_bank(harness: PagesHarness) -> None:
    text = open_as(harness, None, "/")
    assert "The governor has proposed new root keys for Alder Bank. It can install them" in text
    assert f"new root keys for {BIRCH_NAME}. The bank’s objection blocks them" in text
    assert "Central Bank participant 1 Active Genesis" in text
    assert f"{BIRCH_NAME} participant {BIRCH} Suspended" in text
    assert "Cedar Bank participant 4 Leaving" in text
    admitted_height = shared_bank_scenario().places["admit-fir"].height
    assert f"Fir Bank participant 6, admitted in block {admitted_height} Left" in text
    assert f"USD {ELM_NAME}" in text
    assert "9,000,000.00" in text


def test_past_day_shows_the_status_and_issuer_of_that_day(harness: PagesHarness) -> None:
    text = open_as(harness, None, "/?day=2026-01-05")
    assert f"{BIRCH_NAME} participant {BIRCH} Active" in text
    assert "USD Central Bank" in text
    assert "new root keys for Alder" not in text


def test_bank_sees_its_pending_recovery_and_its_suspension(harness: PagesHarness) -> None:
    assert "run tallystick bank recovery object" in open_as(harness, ALDER, "/")
    suspended_page = open_as(harness, BIRCH, "/")
    assert f"{BIRCH_NAME} is suspended. Its accounts cannot pay" in suspended_page
    assert "bank recovery object" not in suspended_page
    assert "new root keys" not in open_as(harness, ELM, "/")


def test_metric_names_only_banks_whose_recovery_is_unopposed(harness: PagesHarness) -> None:
    lines = harness.get("/metrics", harness.supervisor).body.decode().splitlines()
    assert [line for line in lines if line.startswith("tallystick_books_root_key_recovery")] == [
        'tallystick_books_root_key_recovery{bank="Alder Bank"} 1.0'
    ]


@pytest.mark.parametrize(
    ("name", "cause"),
    [
        ("from-suspended", "The payer's bank is suspended"),
        ("to-leaving", "The payee's bank is leaving the network"),
    ],
)
def test_declined_payment_shows_bank_status_at_time_of_payment(
    harness: PagesHarness, name: str, cause: str
) -> None:
    scenario = shared_bank_scenario()
    assert cause in open_as(harness, ALDER, f"/payments/{scenario.places[name]}")
    assert cause in open_as(
        harness, ALDER, f"/accounts/{scenario.alice.account.hex()}?day=2026-01-05"
    )


def test_bank_can_view_its_own_status_change(harness: PagesHarness) -> None:
    text = open_as(harness, BIRCH, f"/payments/{shared_bank_scenario().places['suspend-birch']}")
    assert f"{BIRCH_NAME}: status active suspended" in text
    assert "Download receipt" in text


def test_history_pages_through_all_changes_for_any_bank(harness: PagesHarness) -> None:
    token, decisions, cursor = harness.token("read:own", ELM), [], ""
    while cursor is not None:
        page = harness.get(f"/v1/changes?limit=4{cursor}", token).document
        decisions += [decision for change in page["changes"] for decision in change["decisions"]]
        cursor = page["next"] and f"&before={page['next']}"
    endorser = shared_bank_scenario().alice.account.hex()
    assert [(row["setting"], row["before"], row["after"]) for row in reversed(decisions)] == [
        (f"{ELM_NAME}: status", None, "admitted"),
        ("Fir Bank: status", None, "admitted"),
        ("Alder Bank: status", "active", "suspended"),
        ("Alder Bank: status", "suspended", "active"),
        ("Fir Bank: status", "active", "leaving"),
        ("Fir Bank: status", "leaving", "left"),
        ("Cedar Bank: status", "active", "leaving"),
        (f"{ELM_NAME}: root key recovery", None, "proposed"),
        (f"{ELM_NAME}: root key recovery", "proposed", "completed"),
        (f"{BIRCH_NAME}: recovery endorser", None, endorser),
        ("Alder Bank: root key recovery", None, "proposed"),
        (f"{BIRCH_NAME}: root key recovery", None, "proposed"),
        (f"{BIRCH_NAME}: objection to key recovery", "no", "yes, by replacing its keys"),
        (f"{BIRCH_NAME}: status", "active", "suspended"),
        (None, str(10**15), str(NEW_CAP_MINOR)),
        ("USD: issuer", "Central Bank", ELM_NAME),
    ]


def test_history_filters_and_export_cover_banks_and_issuers(harness: PagesHarness) -> None:
    asset_page = open_as(harness, None, "/rules?asset=USD")
    assert f"USD: issuer Central Bank {ELM_NAME}" in asset_page
    assert ": status" not in asset_page
    assert "USD: issuer" not in open_as(harness, None, "/rules?kind=bank")
    export = (
        PageClient(harness).sign_in(harness.supervisor).download("/rules/file?kind=bank&format=csv")
    )
    assert f"'{ELM_NAME}: status" in export.decode()
