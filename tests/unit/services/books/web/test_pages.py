"""Tests each web page for each kind of viewer, over real TLS, on a complete test ledger."""

import re
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from tallystick.network.wire.errors import OperationalError
from tallystick.services.books.node_status import NodeState, store_node_states
from tests.books.ledgers import ALDER, BIRCH, Everyday, Town, everyday
from tests.books.visitor import PagesStage, Seen, Visitor


@pytest.fixture(scope="module")
def day() -> Everyday:
    return everyday()


@pytest.fixture(scope="module")
def stage(day: Everyday, tmp_path_factory: pytest.TempPathFactory) -> Iterator[PagesStage]:
    with PagesStage(tmp_path_factory.mktemp("books"), day.town) as running:
        yield running


@pytest.fixture(scope="module")
def alder(stage: PagesStage, day: Everyday) -> Visitor:
    """A user of the bank whose customer triggers every kind of rejection."""
    return Visitor(stage).signed_in(stage.bank(day.alice))


@pytest.fixture(scope="module")
def birch(stage: PagesStage, day: Everyday) -> Visitor:
    """A user of the payee's bank."""
    return Visitor(stage).signed_in(stage.bank(day.bob))


@pytest.fixture(scope="module")
def supervisor(stage: PagesStage) -> Visitor:
    return Visitor(stage).signed_in(stage.supervisor)


def place_of(day: Everyday, what: str) -> str:
    height, index = day.places[what]
    return f"{height}-{index}"


def test_who_paid_me_and_why_was_this_one_rejected(alder: Visitor, day: Everyday) -> None:
    account = alder.open(f"/accounts/{day.alice.account.hex()}")
    assert "from Birch & Sons <Bank>" not in account.html, "a bank's name is text"
    assert "Birch & Sons <Bank>" in account.text
    assert "+30,000.00" in account.text or "Received" in account.text
    assert "24-hour limit exceeded Wait until earlier payments" in account.text
    (link, *_) = [
        link for link in account.links("/payments/") if place_of(day, "ROLLING_TOTAL") in link
    ]
    page = alder.open(link)
    assert page.text.index("Next step:") < page.text.index("Technical details")
    assert "15,025.01 of 20,000.00 USD used in 24 hours; this payment needs 5,000.00." in page.text


def test_every_outcome_has_a_page_that_says_what_to_do(alder: Visitor, day: Everyday) -> None:
    for reason in day.places:
        if reason in {"SETTLED", "UNKNOWN_ACCOUNT", "SUPPLY_CAP"}:
            continue  # these belong to other banks
        page = alder.open(f"/payments/{place_of(day, reason)}")
        # a failed incoming payment is hidden from the payee's bank
        if reason == "INSUFFICIENT_FUNDS":
            assert page.status == 404
        else:
            assert (page.status, "Next step:" in page.text) == (200, True), reason


def test_the_payees_side_never_reads_why_a_payment_was_rejected(
    stage: PagesStage, birch: Visitor, day: Everyday
) -> None:
    app = Visitor(stage).signed_in(stage.customer(day.bob))
    for visitor in (birch, app):
        assert visitor.open(f"/payments/{place_of(day, 'ROLLING_TOTAL')}").status == 404
        assert "24-hour limit" not in visitor.open("/payments").text
    settled = f"/payments/{place_of(day, 'SETTLED')}"
    assert "Download receipt" in birch.open(settled).text
    assert "Download receipt" not in app.open(settled).text
    assert app.open(f"{settled}/receipt").status == 403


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
def test_every_address_opens_for_every_viewer(
    stage: PagesStage, alder: Visitor, supervisor: Visitor, day: Everyday, path: str
) -> None:
    app = Visitor(stage).signed_in(stage.customer(day.alice))
    for visitor in (alder, supervisor, app):
        page = visitor.open(path)
        assert page.status in {200, 303}, page.text
        assert page.headers["content-security-policy"].startswith("default-src 'none'")
        assert page.headers["cache-control"] == "no-store"


def test_a_token_without_a_bank_shows_nothing_and_says_so(stage: PagesStage) -> None:
    visitor = Visitor(stage).signed_in(stage.token("submit", 2))
    assert "You do not have access to any accounts" in visitor.open("/").text


def test_statements_of_neighbouring_days_close_and_open_alike(
    alder: Visitor, day: Everyday
) -> None:
    base = f"/accounts/{day.alice.account.hex()}/statement?period="
    first, second = alder.open(f"{base}2026-01-05"), alder.open(f"{base}2026-01-06")
    assert "USD 0.00 +30,010.00 \N{MINUS SIGN}25.01 29,984.99" in first.text
    assert "USD 29,984.99 " in second.text
    assert "Statement for January 2026" in alder.open(f"{base}2026-01").text
    assert alder.open(f"{base}soon").status == 400


def test_one_box_finds_a_payment_by_whatever_is_known_of_it(alder: Visitor, day: Everyday) -> None:
    place = place_of(day, "CAP_PER_PAYMENT")
    found = alder.open(f"/payments/{place}")
    id_ = found.text.rpartition("ID ")[2].split()[0]

    def leads_to(text: str) -> str:
        return alder.open(f"/search?q={text}").headers.get("location", "")

    assert leads_to(place) == f"/payments/{place}"
    assert leads_to(id_) == f"/payments/{place}"
    for written in (
        "5%2C000.01+USD",
        "5.000%2C01+USD",
        "5%E2%80%99000.01+%24",
        "usd+5000%2C01",
        "5.000%2C01",
    ):
        assert leads_to(written) == f"/payments/{place}", written
    assert leads_to(day.alice.account.hex()) == f"/accounts/{day.alice.account.hex()}"
    assert leads_to("") == "/payments"
    assert "No results for “<b>”" in alder.open("/search?q=<b>".replace("<", "%3C")).text


def test_what_cannot_be_read_is_named_and_the_rest_is_shown(alder: Visitor) -> None:
    page = alder.open("/payments?asset=XXX&state=lost&from=soon&before=here&bank=99")
    assert page.status == 200
    for sentence in (
        "Unknown asset 'XXX'",
        "Unknown status 'lost'",
        "'soon' is not a valid date",
        "Unknown bank '99'",
    ):
        assert sentence in page.text
    assert "Invalid position" in page.text
    misspelled = alder.open("/payments?status=rejected")
    assert "Unknown filter 'status'" in misspelled.text


def test_foreign_and_unknown_things_have_pages_of_their_own(alder: Visitor, day: Everyday) -> None:
    foreign = alder.open(f"/accounts/{day.bob.account.hex()}")
    assert (foreign.status, "Access denied" in foreign.text) == (403, True)
    for path in ("/payments/1-999", "/nowhere", "/accounts/"):
        page = alder.open(path)
        assert (page.status, "Page or payment not found" in page.text) == (404, True), path
    assert alder.open("/payments/nonsense").status == 400
    assert alder.open("/accounts/12").status == 400
    assert alder.open("/v1/nowhere").headers["content-type"].startswith("application/problem+json")


def news(page: Seen) -> str:
    return (
        page.html.partition("Books-Seen&#34;:&#34;")[2] or page.html.partition('"Books-Seen":"')[2]
    )


def test_a_page_that_renews_itself_gets_only_what_has_changed(alder: Visitor) -> None:
    shown = news(alder.open("/")).partition('"')[0]
    assert len(shown) == 16
    again = alder.open("/", HX_Request="true", Books_Seen=shown)
    assert (again.html.startswith("<p class="), "hx-swap-oob" in again.html) == (True, False)
    behind = alder.open("/", HX_Request="true", Books_Seen="0123456789abcdef")
    assert 'id="live" class="stack" hx-swap-oob="innerHTML"' in behind.html
    busy = alder.open("/", HX_Request="true", Books_Seen="busy")
    assert "hx-swap-oob" not in busy.html
    assert news(busy).startswith('"'), "what it shows is unknown, so the next question brings all"


def test_books_that_lag_say_by_how_much(alder: Visitor, stage: PagesStage) -> None:
    now_ms = stage.clock.ms
    try:
        assert re.search(r"certified block \d+ , 0\.0 s ago", alder.open("/payments").text)
        stage.clock.ms += 200_000
        assert "Data is delayed by 3 min 20 s" in alder.open("/payments").text
    finally:
        stage.clock.ms = now_ms


class Away:
    """A database that is unavailable."""

    async def read(self, *_: Any) -> Any:
        raise OperationalError("the database does not answer")

    write = keep = read

    async def close(self) -> None: ...


def test_while_the_database_is_away_a_page_says_so_and_that_nothing_is_lost(
    alder: Visitor, stage: PagesStage
) -> None:
    real, stage.books.database = stage.books.database, Away()
    try:
        page = alder.open("/payments")
        assert (page.status, "Service temporarily unavailable" in page.text) == (503, True)
        assert 'href="/payments">Try again' in page.html
    finally:
        stage.books.database = real


def test_a_statement_is_saved_as_a_file_with_all_its_lines(alder: Visitor, day: Everyday) -> None:
    path = f"/accounts/{day.alice.account.hex()}/statement"
    page = alder.open(f"{path}?period=2026-01-05")
    _, link = page.links(f"{path}/file")
    file = alder.open(link)
    assert file.headers["content-type"].startswith("text/csv")
    assert file.html.count("\r\n") == 13


def test_books_without_a_block_are_not_there_yet(tmp_path: Path) -> None:
    with PagesStage(tmp_path, Town()) as stage:
        page = Visitor(stage).signed_in(stage.supervisor).open("/")
        assert (page.status, "Supervision" in page.text) == (200, True)


def test_a_customer_learns_that_his_payment_did_not_settle_and_not_what_a_rule_saw(
    stage: PagesStage, day: Everyday
) -> None:
    page = Visitor(stage).signed_in(stage.customer(day.alice)).open("/")
    assert (
        "The payment did not settle No money was moved. Contact your bank for details." in page.text
    )
    assert "Insufficient funds" not in page.text
    assert "24-hour limit" not in page.text


def test_the_supervisor_reads_first_whether_all_members_are_up_and_who_is_not(
    supervisor: Visitor, stage: PagesStage, day: Everyday
) -> None:
    now_ms, height = day.town.now_ms, day.town.ledger.height

    def state(node: int, **said: Any) -> NodeState:
        known = {"height": height, "block_time_ms": now_ms, "answered_ms": now_ms}
        return NodeState(f"node-{node}", node, **{"answers": True} | known | said)

    assert "No open alerts" in supervisor.open("/").text
    stage.run(stage.database.write(store_node_states, [state(node) for node in range(4)]))
    assert "4 of 4 validators are online; no open alerts" in supervisor.open("/").text
    states = [
        state(0),
        state(1, height=height - 3, block_time_ms=now_ms - 60_000),
        state(2, answers=False, sentence="The connection was refused."),
        state(3, sentence="It halted: its disk is full."),
    ]
    stage.run(stage.database.write(store_node_states, states))
    text = supervisor.open("/").text
    assert "1 of 4 validators is online" in text
    members = text[text.index("Validator Status") :]
    for words in ("Behind by 3 blocks", "Unreachable since 09:00:07.", "Halted It halted"):
        assert 0 < members.index(words) < members.index("Online block 14"), words


def test_who_has_just_paid_waits_for_his_page_until_these_books_have_it(tmp_path: Path) -> None:
    town = Town()
    alice, bob = town.open(ALDER), town.open(BIRCH)
    town.seal(town.issues(alice, 100_00))
    with PagesStage(tmp_path, town) as stage, ThreadPoolExecutor() as threads:
        treasurer = Visitor(stage).signed_in(stage.bank(alice))
        town.seal(town.pays(alice, bob, 12_50))
        height = town.blocks[-1].header.height
        page = threads.submit(treasurer.open, f"/payments/{height}-0?min_height={height}")
        assert treasurer.open(f"/payments/{height}-0").status == 404
        stage.take()
        assert "12.50 USD" in page.result().text
