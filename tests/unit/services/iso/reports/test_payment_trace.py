"""`iso trace` shows a payment's steps, and cannot tell a sanctions hit from another delay."""

import re
from types import SimpleNamespace

import pytest

from tallystick.network.proofs.uetr_ids import derive_payment_id
from tallystick.services.database.store import payment_traces
from tallystick.services.iso.reports import payment_trace
from tallystick.services.iso.store.interbank_store import Side, State
from tallystick.services.payment_timeline import Step, StepRole, Timeline
from tallystick.services.sql.connections import open_database
from tests.books.gateway_bank import open_gateway_bank
from tests.traces import TRACEPARENT
from tests.unit.services.iso.harness import GatewayHarness, make_uetrs, payment_xml

SENT = [
    "Message received from your payment hub",
    "Message delivered to Birch & Sons <Bank>",
    "Screened",
]
RECEIVED = "Message received from the debtor's bank"


@pytest.fixture(scope="module")
def gateway(tmp_path_factory):
    with open_gateway_bank(tmp_path_factory.mktemp("trace")) as bank:
        bank.fund(bank.birch, 900_00)
        bank.fund(bank.settlement, 900_00)
        yield bank


def trace(gateway, text: str) -> list[list[str | None]]:
    harness = gateway.harness
    query = harness.books.run_query(
        payment_trace.load_traces, harness.vault, text, gateway.ledger.now_ms
    )
    traces = harness.run(query)
    assert all(step.time_ms for item in traces for step in item.steps)
    details = [step.detail for item in traces for step in item.steps]
    assert not re.search(r"\d\.\d\d", str(details)), "no amount is shown"
    return [[*(step.title for step in item.steps), item.waiting_for] for item in traces]


def test_payment_and_its_return_are_found_by_every_identifier(gateway):
    order = gateway.send("Jonas Achterberg", "Nordlicht Reederei", 11_11)
    gateway.send_back(order, 11_11, gateway.birch)
    expected = [[*SENT, "Settled", "Returned", "a final status"], ["Settled", None]]
    for text in (order.uetr, order.uetr.upper(), order.id.hex(), order.reference):
        assert trace(gateway, text) == expected
    assert trace(gateway, "INV-1") == trace(gateway, "12345678-1234-1234-1234-123456789012") == []


def test_trace_covers_two_instances_on_postgresql(tmp_path, server):
    url, (uetr,) = server.create_database(), make_uetrs(1)

    async def receive_at_one_instance_and_answer_at_another():
        for name in ("first", "second"):
            instance = GatewayHarness(tmp_path / name, open_database(url))
            instance.keys_folder, instance.shared_account = tmp_path, bank.settlement.account
            await instance.start()
            await (instance.take(payment_xml(uetr)) if name == "first" else instance.process_due())
            instance.vault.close()
            await instance.database.close()

    with open_gateway_bank(tmp_path, url) as bank:
        run = bank.harness.run
        run(receive_at_one_instance_and_answer_at_another())
        assert trace(bank, uetr) == [[SENT[0], "Reported to your payment hub", None]]
        bank.fund(bank.settlement, 900_00)
        order = bank.send("Jonas Achterberg", "Nordlicht Reederei", 11_11)
        assert trace(bank, order.reference) == [[*SENT, "Settled", "a final status"]]

        contexts, height = {order.id: TRACEPARENT}, order.place.height
        run(bank.harness.database.write(payment_traces._add_traces, contexts, -1))
        query = bank.harness.books.run_query(payment_traces.read_block_traces, height, height)
        assert run(query) == contexts


def test_messages_are_found_before_their_payments(gateway):
    assert trace(gateway, gateway.accept("Ida Berg", "Uwe Falk", 1_00).uetr) == [
        [SENT[0], "a final status"]
    ]
    order = gateway._create_order("Atelier Roux", "Hanna Lindqvist", 999_999_00)
    gateway._store_exchanged(order, Side.RECEIVED, gateway.birch, gateway.settlement, State.PENDING)
    assert trace(gateway, order.uetr) == [[RECEIVED, "settlement"]]
    unfunded = gateway.ledger.make_transfer(
        gateway.birch,
        gateway.settlement,
        order.amount_minor,
        "USD",
        order.id,
        payload_root=order.id,
    )
    gateway.seal(unfunded)
    assert trace(gateway, order.uetr) == [[RECEIVED, "settlement"]], (
        "only the payer's bank sees this"
    )


def test_withheld_and_returned_message_looks_like_one_in_the_outbox(gateway):
    delivered, queued, withheld = (
        gateway.receive("Vesna Trading", "Otto Brandt", 4_44, state)
        for state in (State.ENDED, State.QUEUED, State.WITHHELD)
    )
    return_id = derive_payment_id("pacs.004", withheld.uetr)
    gateway.seal(
        gateway.ledger.make_transfer(gateway.settlement, gateway.birch, 4_44, "USD", return_id)
    )
    assert trace(gateway, delivered.uetr) == [
        [RECEIVED, "Settled", "Delivered to your payment hub", None]
    ]
    waiting = [[RECEIVED, "Settled", "delivery to your payment hub"]]
    assert trace(gateway, queued.uetr) == trace(gateway, withheld.uetr) == waiting


def test_unreported_rejection_is_not_shown(gateway):
    order = gateway.send("Mira Solberg", "Keller Bau", 7_777_77, may_queue=False)
    assert trace(gateway, order.uetr) == [[*SENT, "Reached the ledger", "a final status"]]


def test_paused_payment_looks_like_any_queued_one(gateway):
    plain = gateway.send("Lumen Optik", "Fjord Logistics", 5_555_55)
    listed = gateway.send("Pia Neumann", "Zoran Mekvist", 6_666_66)
    waiting = [[*SENT, "Queued", "a final status"]]
    gateway.bank.publish("MEKVIST, Zoran")
    assert "Held for review" in gateway.bank.sign_in().open(listed.path).text
    assert trace(gateway, plain.uetr) == trace(gateway, listed.uetr) == waiting


def test_cleared_hit_looks_like_a_reviewers_release():
    received, screened = Step("received", 1, "Received"), Step("screened", 2, "Screened")
    held = Step("queued", 3, "Held for review", path="/payments/3-0")
    ending = (
        Step("settled", 5, "Settled", path="/payments/5-0"),
        Step("delivered", 6, "Reported", role=StepRole.STATUS_REPORT),
    )
    releases = Step("screened", 4, "Screened"), Step("approved", 4, "Reviewed", path="/waiting/1")
    payment = SimpleNamespace(is_marker=False)
    cleared, reviewed = (
        payment_trace._trace_outgoing(
            b"", Timeline(payment, (received, screened, held, step, *ending), None), None
        )
        for step in releases
    )
    assert cleared == reviewed
    assert [step.time_ms for step in cleared.steps] == [1, 2, 3, 5, 6]
