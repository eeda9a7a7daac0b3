"""A shard answers its banks as full books do, and refuses everyone else by naming their instance.

The requests are derived from the route tables, so a new route or page is compared without a change
here. One that needs a new kind of parameter fails until `_values` has it.
"""

import json
import re
from collections.abc import Iterator
from contextlib import ExitStack
from itertools import product
from typing import Any, Final
from urllib.parse import urlencode

import pytest

from tallystick.network.ethereum.erc20 import Assets
from tallystick.network.proofs.receipts import INTERIM, OUTCOME
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.transactions.codec import decode_canonical, encode
from tallystick.network.wire.transactions.controls import LimitSet
from tallystick.server.http.route import Route
from tallystick.services.books.api.events import events_after
from tallystick.services.books.api.routes import ROUTES
from tallystick.services.books.api.shard_routing import SAME_ON_EVERY_SHARD
from tallystick.services.books.api.webhook_events import LedgerEvents
from tallystick.services.books.cursor import Place
from tallystick.services.books.ethereum.rpc_handler import RpcHandler
from tallystick.services.books.network_check import WrongShard
from tallystick.services.books.visibility import Viewer
from tallystick.services.books.web.routes import _AUTHENTICATED_PAGES
from tallystick.services.books.webhooks.subscriptions import Webhook
from tallystick.services.fraud.payment_source import payers, payments_after
from tallystick.services.relay import event_reader
from tests.books import settlement
from tests.books.ledgers import ALDER, BIRCH, CEDAR, CENTRAL
from tests.books.shards import GROUPS, mixed_town, network_of
from tests.books.visitor import PagesStage, Visitor

Stages = dict[str, PagesStage]
STAFF: Final = "read:own submit compliance"
SHARD_OF: Final = {bank: name for name, banks in GROUPS.items() for bank in banks}
GUARDED: Final = [r for r in ROUTES if r.scopes is not None and r.path not in SAME_ON_EVERY_SHARD]
BANKS: Final = [ALDER, *(pytest.param(b, marks=pytest.mark.slow) for b in SHARD_OF if b != ALDER)]


@pytest.fixture(scope="module")
def stages(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Stages]:
    made = mixed_town()
    with ExitStack() as stack:
        found = {}
        for name, banks in {"full": (), **GROUPS}.items():
            stage = PagesStage(
                tmp_path_factory.mktemp(name), made.town, banks=tuple(map(str, banks))
            )
            stage.books.network = network_of(made)
            found[name] = stack.enter_context(stage)
        yield found


def _outcomes() -> list[Any]:
    return [OUTCOME.decode(leaf) for block in mixed_town().town.blocks for leaf in block.outcomes]


def _holders() -> list[Any]:
    made = mixed_town()
    return [
        made.alice,
        made.shop,
        made.carol,
        made.people[-3],
        made.alder,
        made.birch,
        made.central,
    ]


def _values(path: str) -> list[dict[str, str]]:
    """Return the values to try for the parameters of a path."""
    made, outcomes = mixed_town(), _outcomes()
    if "{id}" in path:
        return [{"account": each.account.hex(), "id": each.id.hex()} for each in outcomes[::4]]
    named = [made.places[name] for name in ("split", "captured", "matched", "seized", "ab_netted")]
    places = [f"{each.height}-{each.index}" for each in outcomes[1::5]]
    known = {
        "account": [each.account.hex() for each in _holders()],
        "place": [*map(str, named), *([] if "{account}" in path else places)],
        "digest": [each.digest.hex() for each in outcomes if each.status in INTERIM][::2],
        "commitment": [settlement.REQUEST.hex()],
        "number": ["1"],
        "table": ["alerts"],
        "payee": ["0" * 32],
    }
    names = re.findall(r"{(\w+)}", path)
    return [dict(zip(names, each, strict=True)) for each in product(*(known[n] for n in names))]


def _queries(route: Route) -> list[dict[str, str]]:
    names, accounts = dict(route.query), [each.account.hex() for each in _holders()]
    base = {"asset": "USD"} if route.path in ("/v1/queue", "/v1/liquidity") else {}
    if route.path.startswith("/v1/case-exports"):
        base["format"] = "csv"  # a workbook contains the second in which it was written
    tried = {
        "other": [str(BIRCH), *accounts] if route.path == "/v1/payments" else accounts[1:2],
        "account": accounts[:3],
        "status": ["rejected"],
        "since": ["2026-01-01"],
    }
    base |= {"limit": "100"} if "limit" in names else {}
    return [base, *(base | {n: v} for n, values in tried.items() if n in names for v in values)]


def _body(route: Route, bank: int) -> bytes | None:
    made = mixed_town()
    own = next(each for each in _outcomes() if each.account == made.town.root(bank).account)
    holder = next(each for each in _holders() if each.bank == bank)
    rows = LimitSet("USD", 2, settlement.NO_ACCOUNT, (settlement.HIDDEN,), bytes(32))
    change = encode(decode_canonical(made.policy(ALDER, rows)))
    bodies = {
        "/v1/limits/replay": {"change": change.hex()},
        "/v1/references": {
            "references": [{"account": own.account.hex(), "id": own.id.hex(), "reference": "R-1"}]
        },
        "/v1/cases": {"account": holder.account.hex(), "reason": "Review"},
        "/v1/cases/{number}/history": {"action": "note", "text": "Checked"},
        "/v1/payments/{account}/{id}/notes": {"text": "Checked"},
    }
    return (
        None
        if route.method in ("GET", "DELETE")
        else json.dumps(bodies.get(route.path, {})).encode()
    )


def _answer(stage: PagesStage, token: str, route: Route, url: str, body: bytes | None) -> Any:
    headers = {"Content-Type": "application/json"}
    reply = stage.edge.call(route.method, url, body, token=token, headers=headers)
    text = re.sub(rb'"request_id": "[^"]*"', b"", reply.body)
    return reply.status, re.sub(rb'"netted_minor": ?("\d+"|null)', b"", text)


_PER_INSTANCE: Final = ("/v1/access-log", "/v1/clients", "/v1/cases/{number}/export")
"""These contain salted hashes or the instance's own clients, so only their status is compared."""


@pytest.mark.parametrize(
    ("bank", "stride"),
    [
        (ALDER, 7),
        *(pytest.param(*each, marks=pytest.mark.slow) for each in ((BIRCH, 3), (CENTRAL, 7))),
    ],
)
def test_every_route_answers_a_bank_as_full_books_do(
    stages: Stages, bank: int, stride: int
) -> None:
    pair = stages["full"], stages[SHARD_OF[bank]]
    tokens, succeeded = [stage.token(STAFF, bank) for stage in pair], set()
    for route in (each for each in ROUTES if not each.lasts and each.name != "metrics"):
        body = _body(route, bank)
        for values, query in [*product(_values(route.path), _queries(route))][::stride]:
            url = f"{route.path.format(**values)}?{urlencode(query)}"
            full, shard = (
                _answer(s, t, route, url, body) for s, t in zip(pair, tokens, strict=True)
            )
            part = slice(1 if route.path.startswith(_PER_INSTANCE) else 2)
            assert shard[part] == full[part], url
            assert full[0] < 500, url
            succeeded |= {route.name} if full[0] < 300 else set()
    assert len(succeeded) >= 25
    assert {"open_case", "get_case", "change_case"} <= succeeded


@pytest.mark.slow
@pytest.mark.parametrize("bank", [ALDER, BIRCH])
def test_every_page_shows_a_bank_what_full_books_do(stages: Stages, bank: int) -> None:
    pair = stages["full"], stages[SHARD_OF[bank]]
    visitors = [Visitor(stage).signed_in(stage.token(STAFF, bank)) for stage in pair]
    paths = [p.format(**v) for p, _ in _AUTHENTICATED_PAGES for v in _values(p)[:7]]
    for path in (*paths, "/search?q=Cedar", f"/payments?other={mixed_town().carol.account.hex()}"):
        if path.endswith(("/file", "/export")) or path.startswith(("/case-exports", "/access-log")):
            continue  # workbooks and archives have timestamps; the API's exports are compared
        full, shard = (each.open(path) for each in visitors)
        assert (shard.status, full.status < 500) == (full.status, True), path
        if "Needs full books" not in shard.text:
            assert shard.text == full.text, path


@pytest.mark.slow
def test_a_customer_gets_the_same_answers(stages: Stages) -> None:
    shop, pair = mixed_town().shop, (stages["full"], stages["east"])
    tokens = [stage.customer(shop) for stage in pair]
    for route in (each for each in GUARDED if each.method == "GET" and not each.lasts):
        values = [
            v
            for v in _values(route.path)
            if v.get("account", shop.account.hex()) == shop.account.hex()
        ]
        for each, query in product(values[:5], _queries(route)[:4]):
            url = f"{route.path.format(**each)}?{urlencode(query)}"
            full, shard = (
                _answer(s, t, route, url, None) for s, t in zip(pair, tokens, strict=True)
            )
            assert shard == full, url


def test_every_route_refuses_another_shards_bank_and_names_its_instance(stages: Stages) -> None:
    stage, shop = stages["west"], mixed_town().shop
    token = stage.token(STAFF, BIRCH)
    for route in GUARDED:
        url = route.path.format(**_values(route.path)[0])
        reply = stage.edge.call(route.method, url, _body(route, BIRCH), token=token)
        if route.scopes and any(scope.value in STAFF.split() for scope in route.scopes):
            assert (reply.status, reply.code) == (421, "WRONG_SHARD"), url
            assert (reply.document["bank"], reply.document["books"]) == (BIRCH, "east")
    for token in (stage.customer(shop), stage.supervisor):
        reply = stage.get(f"/v1/receipts/{shop.account.hex()}/{'7' * 64}", token)
        assert (reply.status, reply.document["url"]) == (421, "https://east.invalid")
    visitor = Visitor(stage).signed_in(stage.token(STAFF, BIRCH))
    for path, _ in _AUTHENTICATED_PAGES:
        page = visitor.open(path.format(**_values(path)[0]))
        assert (page.status, "https://east.invalid" in page.text) == (421, True), path


@pytest.mark.slow
def test_a_supervisor_gets_the_full_answer_or_a_refusal(stages: Stages) -> None:
    pair, answered = (stages["full"], stages["west"]), set()
    for route in (each for each in GUARDED if each.method == "GET" and not each.lasts):
        queries = _queries(route)[:3]
        queries += [queries[0] | {"bank": str(ALDER)}] if "bank" in dict(route.query) else []
        for values, query in product(_values(route.path)[:5], queries):
            url = f"{route.path.format(**values)}?{urlencode(query)}"
            shard = _answer(pair[1], pair[1].supervisor, route, url, None)
            if shard[0] != 421:
                assert shard == _answer(pair[0], pair[0].supervisor, route, url, None), url
                answered.add(route.name)
    assert {"history", "statement", "receipt_at", "accounts"} <= answered
    assert pair[1].get("/v1/payments", pair[1].supervisor).document["books"] == "full"


@pytest.mark.parametrize("bank", SHARD_OF)
def test_streams_webhooks_the_relay_and_fraud_read_the_same(stages: Stages, bank: int) -> None:
    def read(look: Any) -> Any:
        viewer, start = Viewer("staff", participant=bank), Place(0, 0)
        relayed = event_reader.events_after(look, event_reader.EventFilter(bank, True), start, 999)
        seen = payments_after(look, 0, 999).payments
        scored = [each for each in seen if bank in (each.bank, each.payee_bank)]
        return events_after(look, viewer, None, start, 200).lines, relayed.events, scored

    full, shard = (s.run(s.books.ask(read)) for s in (stages["full"], stages[SHARD_OF[bank]]))
    assert shard == full
    assert all(full[:2])


@pytest.mark.parametrize("bank", BANKS)
def test_a_webhook_gets_the_same_events_and_retries(stages: Stages, bank: int) -> None:
    async def delivered(stage: PagesStage, viewer: Viewer) -> Any:
        source, webhook = LedgerEvents(stage.books), Webhook(1, "", (), viewer, None, 0)
        events, position = await source.after(webhook, 200)
        again = [await source.at(webhook, each.position, each.side) for each in events[::9]]
        return events, again, position

    viewer, pair = Viewer("staff", participant=bank), (stages["full"], stages[SHARD_OF[bank]])
    full, shard = (stage.run(delivered(stage, viewer)) for stage in pair)
    assert shard == full
    assert all(full[1])
    other = Viewer("staff", participant=CEDAR if bank in (ALDER, BIRCH) else ALDER)
    with pytest.raises(Refused, match=SHARD_OF[other.bank]):  # so its position does not advance
        pair[1].run(delivered(pair[1], other))


def test_the_relay_and_the_fraud_service_do_not_serve_another_shards_bank(stages: Stages) -> None:
    stage, made = stages["west"], mixed_town()
    for bank in (None, BIRCH):
        wanted = event_reader.EventFilter(bank, True)
        with pytest.raises(WrongShard, match="only Alder Bank"):
            stage.run(stage.books.ask(event_reader.events_after, wanted, Place(0, 0), 9))
    known = stage.run(stage.books.ask(payers, {made.alice.account, made.shop.account}))
    assert [known[each.account].is_foreign for each in (made.alice, made.shop)] == [False, True]


@pytest.mark.parametrize("bank", BANKS)
def test_web3_answers_the_same(stages: Stages, bank: int) -> None:
    made = mixed_town()
    contract = next(at for at, code in Assets(made.town.genesis).codes.items() if code == "USD")
    topics = ["0x" + each.account.hex().zfill(64) for each in _holders()]
    filters = [[], *([None, each] for each in topics), *([None, None, each] for each in topics)]
    places = [[each.height, each.index] for each in _outcomes()]
    calls = [
        ("eth_call", [{"to": "0x" + contract.hex(), "data": "0x18160ddd"}, "latest"]),
        *(("eth_getLogs", [{"fromBlock": "0x0", "topics": each}]) for each in filters),
        *(("eth_getTransactionReceipt", ["0x" + e.digest.hex()]) for e in _outcomes()[::7]),
        *(("tallystick_payee", ["0x" + each.account.hex()]) for each in _holders()),
    ]
    body = json.dumps([{"jsonrpc": "2.0", "id": 1, "method": m, "params": p} for m, p in calls])

    def answers(stage: PagesStage, viewer: Viewer) -> Any:
        handler = RpcHandler(stage.books, stage.parts.watch, "0")
        return json.loads(stage.run(handler.answer(viewer, body.encode())))

    def proofs(stage: PagesStage, viewer: Viewer) -> Any:
        handler = RpcHandler(stage.books, stage.parts.watch, "0")
        return stage.run(handler.ask(viewer, lambda reads: reads.proofs(places, [1, 30])))

    viewer, pair = Viewer("staff", participant=bank), (stages["full"], stages[SHARD_OF[bank]])
    assert proofs(pair[1], viewer) == proofs(pair[0], viewer)
    full = answers(pair[0], viewer)
    assert answers(pair[1], viewer) == full
    assert all("result" in each for each in full)
    other = Viewer("staff", participant=CEDAR if bank in (ALDER, BIRCH) else ALDER)
    assert (
        f"https://{SHARD_OF[other.bank]}.invalid" in answers(pair[1], other)[0]["error"]["message"]
    )
