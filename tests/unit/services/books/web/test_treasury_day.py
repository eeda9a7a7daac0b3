"""The payment form queues payments, and the treasury and supervision pages use the right day."""

import re
from collections.abc import Iterator
from html import unescape

import pytest
from eth_account import Account
from eth_account.messages import encode_typed_data
from msgspec import json

from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.transactions import Priority
from tallystick.services.books import queries
from tallystick.services.books.visibility import Viewer
from tests.books.ledgers import ALDER
from tests.books.queues import HOUR_MS, MILLION, QueueTown, at, business_day, queue_town
from tests.books.visitor import PagesStage, Seen, Visitor
from tests.sim.crypto import spend_key
from tests.unit.services.books.web.test_queue_pages import Nodes


def build_ledger() -> QueueTown:
    """Return a level 7 ledger on Monday morning, on which Alder has 10 million USD."""
    ledger = QueueTown()
    ledger.town.raise_level(7)
    ledger.seal("calendar", ledger.sets(*map(business_day, (5, 7))))
    ledger.town.seal(ledger.town.issues(ledger.alder, 10 * MILLION))
    return ledger


class Treasurer:
    """Alder's treasurer, who pays Birch from the payment form."""

    def __init__(self, stage: PagesStage, nodes: Nodes) -> None:
        self.stage, self.nodes, self.ledger = stage, nodes, nodes.made
        self.indexed_height = len(self.ledger.town.blocks)

    def visit(self) -> Visitor:
        """Index the new blocks, move the service's clock to the newest, and sign in."""
        if self.indexed_height < len(self.ledger.town.blocks):
            self.stage.take()
            self.indexed_height = len(self.ledger.town.blocks)
        self.stage.clock.ms = self.ledger.town.now_ms
        return Visitor(self.stage).signed_in(self.stage.token("read:own submit", ALDER))

    def review(self, amount: str, **fields: str) -> Seen:
        accounts = {
            "payer": self.ledger.alder.account.hex(),
            "payee": self.ledger.birch.account.hex(),
        }
        self.visitor = self.visit()
        return self.visitor.send("/pay", **accounts | {"amount": amount, "asset": "USD"} | fields)

    def sign(self, page: Seen) -> Status:
        typed = json.decode(unescape(re.findall(r'data-typed="([^"]+)"', page.html)[0]))
        key = Account.from_key(spend_key(ALDER).secret)
        signature = key.sign_message(encode_typed_data(full_message=typed)).signature
        hidden = dict(re.findall(r'type="hidden" name="(\w+)" value="([^"]*)"', page.html))
        self.visitor.post("/pay/send", hidden | {"signature": f"0x{bytes(signature).hex()}"})
        return Status(self.nodes.statuses.pop())

    def last_outcome(self) -> Seen:
        return self.visit().open(f"/payments/{len(self.ledger.town.blocks)}-0")

    def accept_offer(self, rejection: Seen) -> Seen:
        (link,) = rejection.links("/pay?")
        form = self.visit().open(link).html
        assert '<option value="normal" selected>' in form
        amount, occasion = (
            re.findall(rf'name="{name}"[^>]* value="([^"]*)"', form)[0]
            for name in ("amount", "occasion")
        )
        return self.review(amount, occasion=occasion, priority="normal")


@pytest.fixture
def treasurer(tmp_path) -> Iterator[Treasurer]:
    nodes = Nodes(build_ledger())
    with PagesStage(tmp_path, nodes.made.town, "UTC", nodes) as stage:
        yield Treasurer(stage, nodes)


def test_form_queues_with_a_priority_and_offers_to_queue_behind_it(treasurer):
    page = treasurer.review("75000000", priority="urgent")
    assert "Pay 75,000,000.00 USD" in page.text
    assert "it is queued with urgent priority" in page.text
    assert treasurer.sign(page) is Status.QUEUED
    assert [entry.priority for entry in treasurer.ledger.queue(ALDER)] == [Priority.URGENT]

    assert treasurer.sign(treasurer.review("1250.75")) is Status.REJECTED
    rejection = treasurer.last_outcome()
    assert "A more urgent payment is queued" in rejection.text
    assert treasurer.sign(treasurer.accept_offer(rejection)) is Status.QUEUED
    assert treasurer.ledger.queue(ALDER)[1].amount_minor == 1250_75
    repeated = treasurer.accept_offer(rejection)
    assert repeated.headers["location"].endswith("&before=yes")


@pytest.mark.parametrize("hour", [17.5, 20], ids=["after the cut-off", "after the close"])
def test_payment_outside_business_hours_is_queued_for_the_next_opening(treasurer, hour):
    treasurer.ledger.wait(5, hour)
    treasurer.ledger.town.seal()
    assert treasurer.sign(treasurer.review("10")) is Status.REJECTED
    rejection = treasurer.last_outcome()
    assert "The business day is closed for interbank payments" in rejection.text
    page = treasurer.accept_offer(rejection)
    assert "does not settle before 7 Jan 2026, 07:00:00" in page.text
    assert treasurer.sign(page) is Status.QUEUED
    treasurer.ledger.wait(7, 7.1)
    treasurer.ledger.town.seal()
    assert treasurer.ledger.town.balance(treasurer.ledger.birch) == 10_00


def test_form_refuses_a_customer_account_and_an_unknown_priority(treasurer):
    customer = treasurer.ledger.town.open(ALDER).account.hex()
    page = treasurer.review("10", payer=customer, priority="high")
    assert (page.status, "can queue payments. Choose one of them" in page.text) == (400, True)
    page = treasurer.review("10", priority="asap")
    assert (page.status, "asap" in page.text) == (400, True)


def test_only_an_intraday_deadline_makes_a_time_specific_obligation(treasurer):
    ledger, town = treasurer.ledger, treasurer.ledger.town
    alder, birch = ledger.alder, ledger.birch
    default_expiry_ms = town.now_ms + 24 * HOUR_MS
    town.seal(
        ledger.pays("no deadline", alder, birch, 1, settle_by_ms=default_expiry_ms),
        ledger.pays("met", alder, birch, 2, settle_by_ms=at(5, 12)),
        ledger.pays("missed", alder, birch, 90, settle_by_ms=at(5, 12)),
        ledger.pays("funded late", alder, birch, 20, settle_by_ms=default_expiry_ms),
        ledger.pays("closed out", alder, birch, 80, settle_by_ms=default_expiry_ms),
    )
    ledger.wait(5, 15)
    town.seal(town.issues(alder, 20 * MILLION))
    ledger.wait(5, 19)
    town.seal()
    stage, supervisor = treasurer.stage, Viewer("supervisor", everything=True)
    stage.take()
    flows = stage.run(stage.books.ask(queries.flows, supervisor, at(5, 0), at(6, 0)))
    (flow,) = (flow for flow in flows if flow.participant == ALDER)
    assert (flow.payments, flow.refused) == (3, 2)
    assert (flow.timed, flow.timed_minor, flow.missed) == (1, 2 * MILLION, 1)


@pytest.mark.slow
def test_home_page_has_the_totals_of_the_business_date(tmp_path):
    ledger = queue_town()
    with PagesStage(tmp_path, ledger.town, "UTC") as stage:
        visitor = Visitor(stage).signed_in(stage.bank(ledger.alder))
        # Monday evening's 2 million belong to Wednesday's business date.
        assert "Received +10,000,000.00 Sent −9,000,000.00" in visitor.open("/queue").text
        today = visitor.open("/").text
        assert re.search(r"USD Business date 7 Jan .*? 10,000,000.00 9,000,000.00 \+1,0", today)
        assert "USD Business date 5 Jan 4,000,000.00" in visitor.open("/?day=2026-01-05").text
