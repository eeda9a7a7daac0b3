"""No interface tells a customer, or another bank, about reviews, screening or restrictions."""

import json
from collections.abc import Iterator

import msgspec
import pytest

from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.transactions import NO_ACCOUNT
from tallystick.network.wire.transactions.controls import LimitSet
from tallystick.services.books.api import control_schemas, pending, schemas
from tallystick.services.books.api.events import StreamSubscription, encode_event_page
from tallystick.services.books.api.webhook_events import LedgerEvents
from tallystick.services.books.cursor import Place
from tallystick.services.books.queries.pending_events import EVENT_KINDS
from tallystick.services.books.visibility import Viewer
from tallystick.services.books.webhooks.subscriptions import Webhook
from tallystick.services.relay.event_reader import EventFilter, events_after
from tests.books.ledgers import ALDER, BIRCH, CENTRAL
from tests.books.settlement import CUSTOMER, HIDDEN, REQUEST, SCREENED, settlement_town
from tests.books.stage import BooksStage

CONFIDENTIAL = ("77777", "screening", "restriction", '"restrict"', "link_customer", CUSTOMER.hex())
CONTROL_OUTCOMES = ("rows", "linked", "assessed", "ordered", "unendorsed", "flagged")
ALL_KINDS = frozenset(EVENT_KINDS)
START = Place(0, 0)


@pytest.fixture(scope="module")
def made():
    return settlement_town()


@pytest.fixture(scope="module")
def stage(made, tmp_path_factory) -> Iterator[BooksStage]:
    with BooksStage(tmp_path_factory.mktemp("books"), made.town) as running:
        yield running


def everything(stage, made, token, viewer, holder) -> str:
    """Return all that one caller can get about an account, from every interface."""
    name, last = holder.account.hex(), len(made.town.blocks)
    period = f"first_height=1&last_height={last}"
    paths = [
        f"/v1/accounts/{name}/history?limit=200",
        f"/v1/accounts/{name}/history?reason=DECLINED",
        *(f"/v1/accounts/{name}/statement?{period}&format={each}" for each in ("json", "csv")),
        *(f"/v1/accounts/{name}/{each}" for each in ("balances", "customer")),
        *(f"/v1/payments?limit=200{each}" for each in ("", f"&other={name}", "&status=rejected")),
        *(f"/v1/{each}" for each in ("waiting", "pending", "changes", "limits", "limits/changes")),
        *(f"/v1/restrictions{each}" for each in ("", "/changes", f"?bank={ALDER}")),
        *(f"/v1/payments/{made.places[each]}" for each in (*CONTROL_OUTCOMES, "held", "hit")),
    ]
    replies = [stage.get(path, token) for path in paths]
    assert {each.status for each in replies} <= {200, 403, 404}
    stream = stage.run(
        stage.books.ask(
            encode_event_page, StreamSubscription(viewer, None, False, ALL_KINDS), START
        )
    )
    hook = Webhook(1, "", (), viewer, None, 0, kinds=ALL_KINDS)
    events, _ = stage.run(LedgerEvents(stage.books).after(hook, 200))
    bodies = [each.body for each in replies if each.status == 200]
    return b"".join([*bodies, stream.text, *(each.body for each in events)]).decode()


def test_only_the_accounts_bank_sees_its_controls(stage, made):
    alice = made.alice
    own = everything(stage, made, stage.bank(alice), Viewer("b", participant=ALDER), alice)
    assert [each for each in CONFIDENTIAL if each not in own] == []
    for holder in (alice, made.seller):
        viewer = Viewer("app", accounts=frozenset({holder.account}))
        seen = everything(stage, made, stage.customer(holder), viewer, holder)
        assert [each for each in CONFIDENTIAL if each in seen] == []
        assert not any(f'"{made.places[each]}"' in seen for each in (*CONTROL_OUTCOMES, "closed"))
    other = everything(
        stage, made, stage.bank(made.carol), Viewer("b", participant=made.carol.bank), alice
    )
    assert [each for each in CONFIDENTIAL if each in other.replace('"restrictions":[]', "")] == []
    assert f'"{made.places["hit"]}"' not in other


def test_kafka_topics_hide_what_their_audience_may_not_see(stage):
    def published(bank, for_bank):
        batch = stage.run(stage.books.ask(events_after, EventFilter(bank, for_bank), START, 1_000))
        return msgspec.json.encode([each.entry for each in batch.events]).decode()

    assert "screening" in published(ALDER, True)
    for text in (published(None, False), published(BIRCH, True)):
        assert [each for each in CONFIDENTIAL if each in text] == []


def test_a_customer_sees_visible_rows_and_a_neutral_reason(stage, made):
    token = stage.customer(made.alice)
    (found,) = control_schemas.LimitSets(**stage.get("/v1/limits", token).document).sets
    assert ([row.threshold for row in found.rows], found.change) == (["444444"], None)
    declined = [
        stage.get(f"/v1/payments/{made.places[each]}", token).document
        for each in ("declined", "hit", "bounced")
    ]
    assert {
        json.dumps([each["reason"], each["advice"], each["findings"]]) for each in declined
    } == {json.dumps(["DECLINED", declined[0]["advice"], []])}


def test_the_authoritys_bank_does_not_get_an_order_against_another_bank(stage, made):
    path, host = f"/v1/receipts/{made.places['ordered']}", stage.token("read:own", CENTRAL)
    tokens = host, stage.customer(made.alice), stage.customer(made.authority)
    assert [stage.get(path, each).status for each in tokens] == [403, 404, 200]


def test_a_payee_sees_its_own_legs_and_authorizations(stage, made):
    token, shop = stage.customer(made.shop), made.shop.account.hex()
    split = schemas.OnePayment(**stage.get(f"/v1/payments/{made.places['split']}", token).document)
    assert [(each.leg, each.amount_minor) for each in split.legs] == [(1, "1000"), (2, "500")]
    request = stage.get(f"/v1/accounts/{shop}/requests/{REQUEST.hex()}", token).document
    assert (request["lines"], request["processing"], len(request["authorized"])) == ([], [], 1)
    (listed,) = pending.PendingPayments(**stage.get("/v1/pending", token).document).pending
    path = f"/v1/receipts/{listed.payer.account}/{listed.id}"
    assert [stage.get(path, each).status for each in (token, stage.customer(made.seller))] == [
        200,
        403,
    ]


def test_documents_match_their_schemas(stage, made):
    token = stage.bank(made.alice)
    schemas.PageOfLines(
        **stage.get(f"/v1/accounts/{made.alice.account.hex()}/history", token).document
    )
    schemas.Cases(**stage.get("/v1/waiting", token).document)
    control_schemas.Restrictions(**stage.get("/v1/restrictions/changes", token).document)
    control_schemas.LimitSets(**stage.get("/v1/limits/changes", token).document)
    rows = (msgspec.structs.replace(HIDDEN, threshold=110_00), SCREENED)
    change = made.policy(ALDER, LimitSet("USD", 2, NO_ACCOUNT, rows, ZERO)).hex()
    replies = [
        stage.edge.call(
            "POST", "/v1/limits/replay", token=token, body=json.dumps({"change": each}).encode()
        )
        for each in (change, "zz")
    ]
    (total,) = control_schemas.LimitReplay(**replies[0].document).totals
    assert (total.after, total.payments, total.amount_minor, replies[1].status) == (
        "HOLD",
        1,
        "12000",
        400,
    )
