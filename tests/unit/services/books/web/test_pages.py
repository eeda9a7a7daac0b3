"""Tests each web page for each kind of viewer, over real TLS, on a complete test ledger."""

import re
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from tallystick.common.errors import OperationalError
from tallystick.network.proofs.json_format import receipt_from_bytes
from tallystick.services.database.node_status import NodeState, store_node_states
from tests.books.ledgers import ALDER, BIRCH, EverydayScenario, FakeLedger, build_everyday_scenario
from tests.books.page_client import PageClient, PageResponse, PagesHarness


@pytest.fixture(scope="module")
def scenario() -> EverydayScenario:
    return build_everyday_scenario()


@pytest.fixture(scope="module")
def harness(
    scenario: EverydayScenario, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[PagesHarness]:
    with PagesHarness(tmp_path_factory.mktemp("books"), scenario.fake_ledger) as running:
        yield running


@pytest.fixture(scope="module")
def alder(harness: PagesHarness, scenario: EverydayScenario) -> PageClient:
    """A user of the bank whose customer triggers every kind of rejection."""
    return PageClient(harness).sign_in(harness.bank(scenario.alice))


@pytest.fixture(scope="module")
def birch(harness: PagesHarness, scenario: EverydayScenario) -> PageClient:
    """A user of the payee's bank."""
    return PageClient(harness).sign_in(harness.bank(scenario.bob))


@pytest.fixture(scope="module")
def supervisor(harness: PagesHarness) -> PageClient:
    return PageClient(harness).sign_in(harness.supervisor)


def format_place(scenario: EverydayScenario, outcome_name: str) -> str:
    height, index = scenario.places[outcome_name]
    return f"{height}-{index}"


def test_account_page_shows_payer_and_links_rejection_reason(
    alder: PageClient, scenario: EverydayScenario
) -> None:
    account_page = alder.open(f"/accounts/{scenario.alice.account.hex()}")
    assert "from Birch & Sons <Bank>" not in account_page.html, "a bank's name is text"
    assert "Birch & Sons <Bank>" in account_page.text
    assert "+30,000.00" in account_page.text or "Received" in account_page.text
    assert "24-hour limit exceeded Wait until earlier payments" in account_page.text
    (link, *_) = [
        link
        for link in account_page.links("/payments/")
        if format_place(scenario, "ROLLING_TOTAL") in link
    ]
    page = alder.open(link)
    assert page.text.index("Next step:") < page.text.index("Details")
    assert "15,025.01 of 20,000.00 USD used in 24 hours; this payment needs 5,000.00." in page.text


def test_every_rejection_page_shows_next_step(
    alder: PageClient, scenario: EverydayScenario
) -> None:
    for reason in scenario.places:
        if reason in {"SETTLED", "UNKNOWN_ACCOUNT", "SUPPLY_CAP"}:
            continue  # these belong to other banks
        page = alder.open(f"/payments/{format_place(scenario, reason)}")
        # a failed incoming payment is hidden from the payee's bank
        if reason == "INSUFFICIENT_FUNDS":
            assert page.status == 404
        else:
            assert (page.status, "Next step:" in page.text) == (200, True), reason


def test_payee_side_never_sees_rejection_reason(
    harness: PagesHarness, birch: PageClient, scenario: EverydayScenario
) -> None:
    customer = PageClient(harness).sign_in(harness.customer(scenario.bob))
    for page_client in (birch, customer):
        assert (
            page_client.open(f"/payments/{format_place(scenario, 'ROLLING_TOTAL')}").status == 404
        )
        assert "24-hour limit" not in page_client.open("/payments").text
    settled_path = f"/payments/{format_place(scenario, 'SETTLED')}"
    assert "Download receipt" in birch.open(settled_path).text
    assert "Download receipt" not in customer.open(settled_path).text
    assert receipt_from_bytes(customer.download(f"{settled_path}/receipt")).findings is None


PATHS = (
    "/",
    "/?asset=EUR",
    "/?asset=nonsense",
    "/compliance",
    "/compliance?day=2026-01-06",
    "/rules",
    "/rules?day=2026-01-05&kind=limit&asset=USD",
    "/payments",
    "/payments?state=rejected&asset=USD&bank=2&from=2026-01-05&to=2026-01-06",
    "/accounts",
    "/search?q=birch",
    "/search?q=5000.00+usd",
    "/search?q=nothing+like+it",
)


@pytest.mark.control("PCI 6.2.4", "every page forbids scripts from other origins")
@pytest.mark.parametrize("path", PATHS)
def test_every_page_opens_for_every_viewer(
    harness: PagesHarness,
    alder: PageClient,
    supervisor: PageClient,
    scenario: EverydayScenario,
    path: str,
) -> None:
    customer = PageClient(harness).sign_in(harness.customer(scenario.alice))
    for page_client in (alder, supervisor, customer):
        page = page_client.open(path)
        assert page.status in {200, 303}, page.text
        assert page.headers["content-security-policy"].startswith("default-src 'none'")
        assert page.headers["cache-control"] == "no-store"


def test_token_without_read_access_shows_explanation(harness: PagesHarness) -> None:
    page_client = PageClient(harness).sign_in(harness.token("submit", 2))
    assert "You do not have access to any accounts" in page_client.open("/").text


def test_statement_opens_with_previous_day_closing_balance(
    alder: PageClient, scenario: EverydayScenario
) -> None:
    base_url = f"/accounts/{scenario.alice.account.hex()}/statement?period="
    first, second = alder.open(f"{base_url}2026-01-05"), alder.open(f"{base_url}2026-01-06")
    assert "USD 0.00 +30,010.00 \N{MINUS SIGN}25.01 29,984.99" in first.text
    assert "USD 29,984.99 " in second.text
    assert "Statement for January 2026" in alder.open(f"{base_url}2026-01").text
    assert alder.open(f"{base_url}soon").status == 400


def test_search_finds_payment_by_position_id_or_amount(
    alder: PageClient, scenario: EverydayScenario
) -> None:
    place = format_place(scenario, "CAP_PER_PAYMENT")
    page = alder.open(f"/payments/{place}")
    payment_id = page.text.rpartition("ID ")[2].split()[0]

    def search_redirect(text: str) -> str:
        return alder.open(f"/search?q={text}").headers.get("location", "")

    assert search_redirect(place) == f"/payments/{place}"
    assert search_redirect(payment_id) == f"/payments/{place}"
    for amount_text in (
        "5%2C000.01+USD",
        "5.000%2C01+USD",
        "5%E2%80%99000.01+%24",
        "usd+5000%2C01",
        "5.000%2C01",
    ):
        assert search_redirect(amount_text) == f"/payments/{place}", amount_text
    assert (
        search_redirect(scenario.alice.account.hex()) == f"/accounts/{scenario.alice.account.hex()}"
    )
    assert search_redirect("") == "/payments"
    assert "No results for “<b>”" in alder.open("/search?q=<b>".replace("<", "%3C")).text


def test_invalid_filters_are_reported_and_page_still_renders(alder: PageClient) -> None:
    page = alder.open("/payments?asset=XXX&state=lost&from=soon&before=here&bank=99")
    assert page.status == 200
    for message in (
        "Unknown asset 'XXX'",
        "Unknown status 'lost'",
        "'soon' is not a valid date",
        "Unknown bank '99'",
    ):
        assert message in page.text
    assert "Invalid position" in page.text
    misspelled = alder.open("/payments?status=rejected")
    assert "Unknown filter 'status'" in misspelled.text


def test_forbidden_and_unknown_resources_show_error_pages(
    alder: PageClient, scenario: EverydayScenario
) -> None:
    foreign_page = alder.open(f"/accounts/{scenario.bob.account.hex()}")
    assert (foreign_page.status, "Access denied" in foreign_page.text) == (403, True)
    for path in ("/payments/1-999", "/nowhere", "/accounts/"):
        page = alder.open(path)
        assert (page.status, "Page or payment not found" in page.text) == (404, True), path
    assert alder.open("/payments/nonsense").status == 400
    assert alder.open("/accounts/12").status == 400
    assert alder.open("/v1/nowhere").headers["content-type"].startswith("application/problem+json")


def extract_seen_header(page: PageResponse) -> str:
    return (
        page.html.partition("Books-Seen&#34;:&#34;")[2] or page.html.partition('"Books-Seen":"')[2]
    )


def test_refreshing_page_gets_only_changes(alder: PageClient) -> None:
    content_hash = extract_seen_header(alder.open("/")).partition('"')[0]
    assert len(content_hash) == 16
    unchanged_page = alder.open("/", HX_Request="true", Books_Seen=content_hash)
    assert (unchanged_page.html.startswith("<p class="), "hx-swap-oob" in unchanged_page.html) == (
        True,
        False,
    )
    stale_page = alder.open("/", HX_Request="true", Books_Seen="0123456789abcdef")
    assert 'id="live" class="stack" hx-swap-oob="innerHTML"' in stale_page.html
    busy_page = alder.open("/", HX_Request="true", Books_Seen="busy")
    assert "hx-swap-oob" not in busy_page.html
    assert extract_seen_header(busy_page).startswith('"'), (
        "what it shows is unknown, so the next question brings all"
    )


def test_page_shows_delay_when_indexing_lags(alder: PageClient, harness: PagesHarness) -> None:
    now_ms = harness.clock.ms
    try:
        assert re.search(r"certified block \d+ , 0\.0 s ago", alder.open("/payments").text)
        harness.clock.ms += 200_000
        assert "Data is delayed by 3 min 20 s" in alder.open("/payments").text
    finally:
        harness.clock.ms = now_ms


class UnavailableDatabase:
    """A database that is unavailable."""

    async def read(self, *_: Any) -> Any:
        raise OperationalError("the database does not answer")

    write = keep = read

    async def close(self) -> None: ...


def test_unavailable_database_shows_retry_page(alder: PageClient, harness: PagesHarness) -> None:
    real_database, harness.books.database = harness.books.database, UnavailableDatabase()
    try:
        page = alder.open("/payments")
        assert (page.status, "Service temporarily unavailable" in page.text) == (503, True)
        assert "may be unable to send or deliver payments" in page.text
        assert 'href="/payments">Try again' in page.html
    finally:
        harness.books.database = real_database


def test_statement_download_has_all_lines(alder: PageClient, scenario: EverydayScenario) -> None:
    path = f"/accounts/{scenario.alice.account.hex()}/statement"
    page = alder.open(f"{path}?period=2026-01-05")
    _, link = page.links(f"{path}/file")
    download = alder.open(link)
    assert download.headers["content-type"].startswith("text/csv")
    assert download.html.count("\r\n") == 13


def test_supervisor_home_page_opens_with_empty_database(tmp_path: Path) -> None:
    with PagesHarness(tmp_path, FakeLedger()) as harness:
        page = PageClient(harness).sign_in(harness.supervisor).open("/")
        assert (page.status, "Supervision" in page.text) == (200, True)


def test_customer_sees_rejection_without_rule_details(
    harness: PagesHarness, scenario: EverydayScenario
) -> None:
    page = PageClient(harness).sign_in(harness.customer(scenario.alice)).open("/")
    assert (
        "The payment did not settle No money was moved. Contact your bank for details." in page.text
    )
    assert "Insufficient funds" not in page.text
    assert "24-hour limit" not in page.text


def test_supervisor_home_lists_unhealthy_validators_first(
    supervisor: PageClient, harness: PagesHarness, scenario: EverydayScenario
) -> None:
    now_ms, height = scenario.fake_ledger.now_ms, scenario.fake_ledger.ledger.height

    def make_node_state(node: int, **overrides: Any) -> NodeState:
        defaults = {"height": height, "block_time_ms": now_ms, "answered_ms": now_ms}
        return NodeState(f"node-{node}", node, **{"answers": True} | defaults | overrides)

    assert "No open alerts" in supervisor.open("/").text
    harness.run(
        harness.database.write(store_node_states, [make_node_state(node) for node in range(4)])
    )
    assert "4 of 4 validators are online; no open alerts" in supervisor.open("/").text
    states = [
        make_node_state(0),
        make_node_state(1, height=height - 3, block_time_ms=now_ms - 60_000),
        make_node_state(2, answers=False, sentence="The connection was refused."),
        make_node_state(3, sentence="It halted: its disk is full."),
    ]
    harness.run(harness.database.write(store_node_states, states))
    text = supervisor.open("/").text
    assert "1 of 4 validators is online" in text
    validators_text = text[text.index("Validator Status") :]
    online_at = validators_text.index(f"Online block {height}")
    for phrase in ("Behind by 3 blocks", "Unreachable since 09:00:07.", "Halted It halted"):
        assert 0 < validators_text.index(phrase) < online_at, phrase


def test_payment_page_waits_for_min_height(tmp_path: Path) -> None:
    fake_ledger = FakeLedger()
    alice, bob = fake_ledger.open(ALDER), fake_ledger.open(BIRCH)
    fake_ledger.seal(fake_ledger.make_issue(alice, 100_00))
    with PagesHarness(tmp_path, fake_ledger) as harness, ThreadPoolExecutor() as executor:
        treasurer = PageClient(harness).sign_in(harness.bank(alice))
        fake_ledger.seal(fake_ledger.make_transfer(alice, bob, 12_50))
        height = fake_ledger.blocks[-1].header.height
        page_future = executor.submit(treasurer.open, f"/payments/{height}-0?min_height={height}")
        assert treasurer.open(f"/payments/{height}-0").status == 404
        harness.index_new_blocks()
        assert "12.50 USD" in page_future.result().text
