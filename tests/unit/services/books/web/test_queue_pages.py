"""A treasurer reads the queue on its page and in the API, and signs its actions in the browser."""

import re
from collections.abc import Iterator
from html import unescape

import pytest
from eth_account import Account
from eth_account.messages import encode_typed_data
from msgspec import json

from tallystick.network.proofs.business_calendar import END_DAY
from tallystick.network.proofs.receipts import Status
from tallystick.services.books.api import schemas
from tallystick.services.books.api.struct_models import derive_model
from tallystick.services.books.treasury.queues import schemas as queue_schemas
from tests.books.ledgers import ALDER, BIRCH
from tests.books.page_client import PageClient, PagesHarness
from tests.books.queues import MILLION, QueueScenario, build_queue_scenario, make_business_day
from tests.sim.crypto import derive_spend_key
from tests.unit.services.books.web.fake_bank import LossyNodes


@pytest.fixture(scope="module")
def nodes() -> LossyNodes:
    return LossyNodes(build_queue_scenario())


@pytest.fixture(scope="module")
def pages(nodes: LossyNodes, tmp_path_factory: pytest.TempPathFactory) -> Iterator[PagesHarness]:
    with PagesHarness(
        tmp_path_factory.mktemp("queues"), nodes.scenario.fake_ledger, "UTC", nodes
    ) as harness:
        yield harness


@pytest.fixture(scope="module")
def treasurer(pages: PagesHarness) -> PageClient:
    return PageClient(pages).sign_in(pages.token("read:own submit", ALDER))


def test_queue_page_shows_day_position_and_funds_needed(treasurer):
    (link,) = treasurer.open("/").links(f"/queue?bank={ALDER}&asset=")
    text = treasurer.open(link).text
    assert "5 payments queued, 118,000,000.00 USD" in text
    assert "Open for all payments Opening 07:00 Customer cut-off 16:00" in text
    assert "Projected position −113,000,000.00" in text
    assert "All 4 due payments 110,000,000.00 60,000,000.00" in text
    assert "EUR settles around the clock" in treasurer.open("/queue?asset=eur").text
    assert "Unknown asset" in treasurer.open("/queue?asset=XYZ").text


def test_page_and_api_show_a_calendar_that_has_run_out(tmp_path):
    scenario, last_day = QueueScenario(), make_business_day(5)
    scenario.seal("set", scenario.make_set_calendar(last_day, END_DAY))
    for hour in (9, 10):
        scenario.wait(7, hour)
        scenario.fake_ledger.seal()
    with PagesHarness(tmp_path, scenario.fake_ledger, "UTC", LossyNodes(scenario)) as pages:
        client = PageClient(pages).sign_in(pages.token("read:own submit", ALDER))
        assert "Closed until the calendar is renewed" in client.open("/queue?asset=USD").text
        calendar = json.decode(pages.get("/v1/calendar?asset=USD", pages.supervisor).body)
    assert (calendar["date"], calendar["phase"], calendar["days"]) == ("2026-01-07", "closed", [])
    assert calendar["until_ms"] == last_day.close_ms


def test_queued_payment_expires_at_the_close_of_its_day(nodes, treasurer):
    queued = treasurer.open(
        f"/queue/{nodes.scenario.digest(nodes.scenario.payments['first']).hex()}"
    )
    assert "Latest time 7 Jan 2026, 18:00:00" in queued.text, queued.text
    assert "Expires 7 Jan 2026, 18:00:00" in treasurer.open(queued.links("/payments/")[0]).text


def test_queue_is_visible_to_supervisor_but_not_other_banks(pages, nodes):
    supervisor = PageClient(pages).sign_in(pages.supervisor)
    page = supervisor.open("/")
    assert "Netting cannot settle 6 payments of 255,000,000.00 USD" in page.text
    assert "Manage" not in supervisor.open(page.links("/queue")[0]).text
    payee = PageClient(pages).sign_in(pages.token("read:own submit", BIRCH))
    assert payee.open(f"/queue?bank={ALDER}").status == 403
    for name in ("first", "wrong"):
        path = f"/queue/{nodes.scenario.digest(nodes.scenario.payments[name]).hex()}"
        assert (payee.open(path).status, payee.send(path, action="cancel").status) == (404, 404)


def test_queue_api_matches_schemas(pages, nodes):
    def get(model, path, token=pages.bank(nodes.scenario.alder)):  # noqa: B008  # a constant
        return model.model_validate_json(pages.get(path, token).body)

    queue = get(derive_model(queue_schemas.PaymentQueue), "/v1/queue?asset=usd")
    assert [payment.priority for payment in queue.payments] == ["urgent", "high", *["normal"] * 3]
    (today,) = get(derive_model(queue_schemas.Liquidity), "/v1/liquidity?asset=USD").accounts
    assert today.queue.release_all.netted_minor == str(60 * MILLION)
    (monday,) = get(
        derive_model(queue_schemas.Liquidity), "/v1/liquidity?asset=USD&date=2026-01-05"
    ).accounts
    assert (monday.balance_minor, monday.queue) == (str(4 * MILLION), None)
    (gridlock,) = get(
        derive_model(queue_schemas.Gridlocks), "/v1/gridlock", pages.supervisor
    ).assets
    assert gridlock.short_minor == str(78 * MILLION)
    calendar = get(derive_model(queue_schemas.BusinessCalendar), "/v1/calendar?asset=USD")
    assert (calendar.date, calendar.phase, len(calendar.days)) == ("2026-01-07", "open", 2)
    for bad_query in ("asset=USD", f"asset=USD&bank={ALDER}&date=2027-01-01", "bank=2&date=monday"):
        assert pages.get(f"/v1/liquidity?{bad_query}", pages.supervisor).status == 400


def test_statements_follow_business_dates(pages, nodes, treasurer):
    scenario = nodes.scenario
    path = f"/accounts/{scenario.alder.account.hex()}/statement?period=2026-01-05"
    statement = schemas.Statement.model_validate_json(
        pages.get(f"/v1{path}", pages.supervisor).body
    )
    assert {totals.asset: totals.last_height for totals in statement.totals} == {
        "EUR": scenario.places["evening"].height,
        "USD": scenario.places["closed_out"].height,
    }
    positions = {line.place for line in statement.lines}
    assert [str(scenario.places[name]) in positions for name in ("evening", "evening_eur")] == [
        False,
        True,
    ]
    rows = pages.get(f"/v1{path}&format=csv&asset=USD", pages.supervisor).body.decode().splitlines()
    assert ",USD,,4000000.00," in rows[-1]
    assert "to 5 Jan 2026, 19:00:00" in treasurer.open(path).text


def test_queue_actions_are_signed_in_browser_and_settle(pages, nodes, treasurer):
    scenario = nodes.scenario
    path = f"/queue/{scenario.digest(scenario.payments['first']).hex()}"
    for action, queue_position in (
        ("front", 3),
        ("urgent", 2),
        ("high", 3),
        ("normal", 5),
        ("end", 5),
        ("cancel", 0),
    ):
        page = treasurer.send(path, account=scenario.alder.account.hex(), action=action)
        typed_data = json.decode(unescape(re.findall(r'data-typed="([^"]+)"', page.html)[0]))
        key = Account.from_key(derive_spend_key(ALDER).secret)
        signature = key.sign_message(encode_typed_data(full_message=typed_data)).signature
        hidden = dict(re.findall(r'type="hidden" name="(\w+)" value="([^"]*)"', page.html))
        assert f'action="{path}/send"' in page.html
        response = treasurer.post(
            f"{path}/send", hidden | {"signature": f"0x{bytes(signature).hex()}"}
        )
        assert (response.status, nodes.statuses.pop()) == (202, Status.SETTLED)
        pages.index_new_blocks()
        assert (
            not queue_position
            or f"is number {queue_position} in the queue" in treasurer.open(path).text
        )
    outcome = treasurer.open(treasurer.open(path).headers["location"])
    assert "REVOKED" in outcome.text
    assert (outcome.text.count("Cancelled"), outcome.text.count("Rejected")) == (2, 0)
