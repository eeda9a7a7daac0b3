"""No interface tells a customer, or another bank, about reviews, screening or restrictions."""

import json
from collections.abc import Iterator

import msgspec
import pytest

from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.transactions import NO_ACCOUNT
from tallystick.network.wire.transactions.controls import LimitSet
from tallystick.services.books.api import documents
from tallystick.services.books.api.events import StreamSubscription, encode_event_page
from tallystick.services.books.api.struct_models import derive_model
from tallystick.services.books.compliance.controls import documents as control_documents
from tallystick.services.books.payments.pending import routes as pending
from tallystick.services.books.webhooks.events import LedgerEvents
from tallystick.services.books.webhooks.subscriptions import Webhook
from tallystick.services.database.cursor import LedgerPosition
from tallystick.services.database.queries.pending_events import EVENT_KINDS
from tallystick.services.database.visibility import Viewer
from tallystick.services.relay.event_reader import EventFilter, read_events_after
from tests.books.harness import BooksHarness
from tests.books.ledgers import ALDER, BIRCH, CENTRAL
from tests.books.settlement import (
    CUSTOMER,
    HIDDEN_ROW,
    REQUEST,
    SCREENING_ROW,
    shared_settlement_scenario,
)

OnePayment = derive_model(documents.OnePayment)
PageOfLines = derive_model(documents.PageOfLines)
Cases = derive_model(documents.Cases)
LimitSets = derive_model(control_documents.LimitSets)
Restrictions = derive_model(control_documents.Restrictions)
LimitReplay = derive_model(control_documents.LimitReplay)

CONFIDENTIAL = ("77777", "screening", "restriction", '"restrict"', "link_customer", CUSTOMER.hex())
CONTROL_OUTCOMES = ("rows", "linked", "assessed", "ordered", "unendorsed", "flagged")
ALL_KINDS = frozenset(EVENT_KINDS)
START = LedgerPosition(0, 0)


@pytest.fixture(scope="module")
def scenario():
    return shared_settlement_scenario()


@pytest.fixture(scope="module")
def harness(scenario, tmp_path_factory) -> Iterator[BooksHarness]:
    with BooksHarness(tmp_path_factory.mktemp("books"), scenario.fake_ledger) as harness:
        yield harness


def collect_visible_text(harness, made, token, viewer, holder) -> str:
    """Return all that one caller can get about an account, from every interface."""
    account_hex, last_height = holder.account.hex(), len(made.fake_ledger.blocks)
    period = f"first_height=1&last_height={last_height}"
    paths = [
        f"/v1/accounts/{account_hex}/history?limit=200",
        f"/v1/accounts/{account_hex}/history?reason=DECLINED",
        *(
            f"/v1/accounts/{account_hex}/statement?{period}&format={item}"
            for item in ("json", "csv")
        ),
        *(f"/v1/accounts/{account_hex}/{item}" for item in ("balances", "customer")),
        *(
            f"/v1/payments?limit=200{item}"
            for item in ("", f"&other={account_hex}", "&status=rejected")
        ),
        *(f"/v1/{item}" for item in ("waiting", "pending", "changes", "limits", "limits/changes")),
        *(f"/v1/restrictions{item}" for item in ("", "/changes", f"?bank={ALDER}")),
        *(f"/v1/payments/{made.places[item]}" for item in (*CONTROL_OUTCOMES, "held", "hit")),
    ]
    replies = [harness.get(path, token) for path in paths]
    assert {item.status for item in replies} <= {200, 403, 404}
    stream = harness.run(
        harness.books.run_query(
            encode_event_page, StreamSubscription(viewer, None, False, ALL_KINDS), START
        )
    )
    webhook = Webhook(1, "", (), viewer, None, 0, kinds=ALL_KINDS)
    events, _ = harness.run(LedgerEvents(harness.books).read_events_after(webhook, 200))
    bodies = [item.body for item in replies if item.status == 200]
    return b"".join([*bodies, stream.text, *(item.body for item in events)]).decode()


def test_account_controls_are_visible_only_to_its_bank(harness, scenario):
    alice = scenario.alice
    own_bank_text = collect_visible_text(
        harness, scenario, harness.bank(alice), Viewer("b", participant=ALDER), alice
    )
    assert [term for term in CONFIDENTIAL if term not in own_bank_text] == []
    for holder in (alice, scenario.seller):
        viewer = Viewer("app", accounts=frozenset({holder.account}))
        customer_text = collect_visible_text(
            harness, scenario, harness.customer(holder), viewer, holder
        )
        assert [term for term in CONFIDENTIAL if term in customer_text] == []
        assert not any(
            f'"{scenario.places[name]}"' in customer_text for name in (*CONTROL_OUTCOMES, "closed")
        )
    other_bank_text = collect_visible_text(
        harness,
        scenario,
        harness.bank(scenario.carol),
        Viewer("b", participant=scenario.carol.bank),
        alice,
    )
    assert [
        term for term in CONFIDENTIAL if term in other_bank_text.replace('"restrictions":[]', "")
    ] == []
    assert f'"{scenario.places["hit"]}"' not in other_bank_text


def test_kafka_topics_hide_confidential_data(harness):
    def read_topic(bank, for_bank):
        batch = harness.run(
            harness.books.run_query(read_events_after, EventFilter(bank, for_bank), START, 1_000)
        )
        return msgspec.json.encode([event.entry for event in batch.events]).decode()

    own_topic = read_topic(ALDER, True)
    assert ("77777" in own_topic, "screening" in own_topic) == (True, False)
    for text in (read_topic(None, False), read_topic(BIRCH, True)):
        assert [term for term in CONFIDENTIAL if term in text] == []


def test_banks_own_webhook_does_not_reveal_a_screening_hit(harness):
    webhook = Webhook(1, "", (), Viewer("hub", participant=ALDER), None, 0, kinds=ALL_KINDS)
    events, _ = harness.run(LedgerEvents(harness.books).read_events_after(webhook, 200))
    text = b"".join(event.body for event in events).decode()
    assert ("77777" in text, "DECLINED" in text, "screening" in text) == (True, True, False)


def test_customer_sees_only_visible_limits_and_generic_reason(harness, scenario):
    token = harness.customer(scenario.alice)
    (limit_set,) = LimitSets(**harness.get("/v1/limits", token).document).sets
    assert ([row.threshold for row in limit_set.rows], limit_set.change) == (["444444"], None)
    declined = [
        harness.get(f"/v1/payments/{scenario.places[name]}", token).document
        for name in ("declined", "hit", "bounced")
    ]
    assert {
        json.dumps([payment["reason"], payment["advice"], payment["findings"]])
        for payment in declined
    } == {json.dumps(["DECLINED", declined[0]["advice"], []])}


def test_bank_hosting_authority_cannot_read_order_against_other_bank(harness, scenario):
    path, host_bank_token = (
        f"/v1/receipts/{scenario.places['ordered']}",
        harness.token("read:own", CENTRAL),
    )
    tokens = host_bank_token, harness.customer(scenario.alice), harness.customer(scenario.authority)
    assert [harness.get(path, token).status for token in tokens] == [403, 404, 200]


def test_payee_sees_own_legs_and_authorizations(harness, scenario):
    token, shop = harness.customer(scenario.shop), scenario.shop.account.hex()
    split = OnePayment(**harness.get(f"/v1/payments/{scenario.places['split']}", token).document)
    assert [(leg.leg, leg.amount_minor) for leg in split.legs] == [(1, "1000"), (2, "500")]
    request = harness.get(f"/v1/accounts/{shop}/requests/{REQUEST.hex()}", token).document
    assert (request["lines"], request["processing"], len(request["authorized"])) == ([], [], 1)
    (pending_payment,) = derive_model(pending.PendingPayments)(
        **harness.get("/v1/pending", token).document
    ).pending
    path = f"/v1/receipts/{pending_payment.payer.account}/{pending_payment.id}"
    assert [
        harness.get(path, caller_token).status
        for caller_token in (token, harness.customer(scenario.seller))
    ] == [
        200,
        403,
    ]


def test_documents_match_schemas(harness, scenario):
    token = harness.bank(scenario.alice)
    PageOfLines(
        **harness.get(f"/v1/accounts/{scenario.alice.account.hex()}/history", token).document
    )
    Cases(**harness.get("/v1/waiting", token).document)
    Restrictions(**harness.get("/v1/restrictions/changes", token).document)
    LimitSets(**harness.get("/v1/limits/changes", token).document)
    rows = (msgspec.structs.replace(HIDDEN_ROW, threshold=110_00), SCREENING_ROW)
    change = scenario.make_policy_change(ALDER, LimitSet("USD", 2, NO_ACCOUNT, rows, ZERO)).hex()
    replies = [
        harness.edge.call(
            "POST",
            "/v1/limits/replay",
            token=token,
            body=json.dumps({"change": change_hex}).encode(),
        )
        for change_hex in (change, "zz")
    ]
    (total,) = LimitReplay(**replies[0].document).totals
    assert (total.after, total.payments, total.amount_minor, replies[1].status) == (
        "HOLD",
        1,
        "12000",
        400,
    )
