"""A shard answers its banks as full books do, and refuses everyone else by naming their instance.
So do the books that follow one bank's feed, apart from the losses that the manual lists.

The requests are derived from the route tables, so a new route or page is compared without a change
here. One that needs a new kind of parameter fails until `_list_path_values` has it.
"""

import json
import re
from collections.abc import Iterator
from contextlib import ExitStack
from itertools import product
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlencode

import pytest
from msgspec.structs import replace
from sqlalchemy import select

from tallystick.network.ethereum.erc20 import AssetRegistry
from tallystick.network.proofs.block_range import BLOCK_RUN
from tallystick.network.proofs.receipts import INTERIM_STATUSES, OUTCOME
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.transactions.codec import decode_canonical, encode
from tallystick.network.wire.transactions.controls import LimitSet
from tallystick.node.core.sync import feed_builder
from tallystick.server.http.route import Route
from tallystick.services.books.api.events import read_events_after
from tallystick.services.books.app.pages import PAGES
from tallystick.services.books.app.routes import ROUTES
from tallystick.services.books.ethereum.rpc_handler import RpcHandler
from tallystick.services.books.statements.historical_proofs.jobs import NOT_ON_FEED_MESSAGE
from tallystick.services.books.webhooks.events import LedgerEvents
from tallystick.services.books.webhooks.subscriptions import Webhook
from tallystick.services.database.cursor import LedgerPosition
from tallystick.services.database.network_check import WrongShard
from tallystick.services.database.visibility import Viewer
from tallystick.services.fraud.payment_record import (
    NO_LIMIT,
    UNSPECIFIED,
    ObservedPayment,
    PaymentResult,
)
from tallystick.services.fraud.payment_source import fetch_payers, fetch_payments_after
from tallystick.services.relay import event_reader
from tests.books import settlement
from tests.books.block_ranges import iter_encoded_ranges
from tests.books.ledgers import ALDER, BIRCH, CEDAR, CENTRAL
from tests.books.page_client import PageClient, PagesHarness
from tests.books.shards import SHARD_BANKS, make_sharded_network_file, shared_mixed_scenario

Harnesses = dict[str, PagesHarness]
Pairs = dict[int, tuple[PagesHarness, PagesHarness]]
STAFF_SCOPES: Final = "read:own submit compliance"
SHARD_BY_BANK: Final = {bank: name for name, banks in SHARD_BANKS.items() for bank in banks}
SHARD_INDEPENDENT_PATHS: Final = frozenset(
    {"/v1/status", "/v1/clients", "/v1/genesis", "/metrics", "/v1/changes", "/v1/calendar"}
)
PAGE_PATHS: Final = [
    page.path for page in PAGES if page.method == "GET" and not (page.is_public or page.signs)
]
GUARDED_ROUTES: Final = [
    r for r in ROUTES if r.scopes is not None and r.path not in SHARD_INDEPENDENT_PATHS
]
BANKS: Final = [
    ALDER,
    *(pytest.param(b, marks=pytest.mark.long) for b in SHARD_BY_BANK if b != ALDER),
]


def _start_books(
    stack: ExitStack, folder: Path, banks: tuple[int, ...] = (), feed: bool = False
) -> PagesHarness:
    scenario = shared_mixed_scenario()
    harness = PagesHarness(folder, scenario.fake_ledger, banks=tuple(map(str, banks)), feed=feed)
    harness.books.network = make_sharded_network_file(scenario)
    return stack.enter_context(harness)


@pytest.fixture(scope="module")
def harnesses(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Harnesses]:
    with ExitStack() as stack:
        yield {
            name: _start_books(stack, tmp_path_factory.mktemp(name), banks)
            for name, banks in {"full": (), **SHARD_BANKS}.items()
        }


@pytest.fixture(
    scope="module",
    params=["shard", pytest.param("feed", marks=pytest.mark.long)],
)
def pairs(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Pairs]:
    """Full books and each bank's own, which are a shard or follow its feed."""
    if request.param == "shard":
        harnesses = request.getfixturevalue("harnesses")
        yield {bank: (harnesses["full"], harnesses[name]) for bank, name in SHARD_BY_BANK.items()}
        return
    with ExitStack() as stack:
        # A receipt ends at the certificate of its range, so both must have ranges of one length.
        range_length = len(
            BLOCK_RUN.decode(next(iter_encoded_ranges(shared_mixed_scenario().fake_ledger))).blocks
        )
        stack.enter_context(pytest.MonkeyPatch.context()).setattr(
            feed_builder, "PAGE_BLOCKS", range_length
        )
        full = _start_books(stack, tmp_path_factory.mktemp("full"))
        yield {
            bank: (full, _start_books(stack, tmp_path_factory.mktemp("feed"), (bank,), feed=True))
            for bank in SHARD_BY_BANK
        }


def _list_outcomes() -> list[Any]:
    return [
        OUTCOME.decode(leaf)
        for block in shared_mixed_scenario().fake_ledger.blocks
        for leaf in block.outcomes
    ]


def _list_holders() -> list[Any]:
    scenario = shared_mixed_scenario()
    return [
        scenario.alice,
        scenario.shop,
        scenario.carol,
        scenario.people[-3],
        scenario.alder,
        scenario.birch,
        scenario.central,
    ]


def _list_path_values(path: str) -> list[dict[str, str]]:
    """Return the values to try for the parameters of a path."""
    scenario, outcomes = shared_mixed_scenario(), _list_outcomes()
    if "{id}" in path:
        return [
            {"account": outcome.account.hex(), "id": outcome.id.hex()} for outcome in outcomes[::4]
        ]
    named_places = [
        scenario.places[name] for name in ("split", "captured", "matched", "seized", "ab_netted")
    ]
    places = [f"{outcome.height}-{outcome.index}" for outcome in outcomes[1::5]]
    values_by_parameter = {
        "account": [holder.account.hex() for holder in _list_holders()],
        "place": [*map(str, named_places), *([] if "{account}" in path else places)],
        "digest": [
            outcome.digest.hex() for outcome in outcomes if outcome.status in INTERIM_STATUSES
        ][::2],
        "commitment": [settlement.REQUEST.hex()],
        "approval": ["0" * 64],
        "batch": ["0" * 64],
        "number": ["1"],
        "table": ["alerts"],
        "payee": ["0" * 32],
        "customer": [holder.account.hex() for holder in _list_holders()],
    }
    names = re.findall(r"{(\w+)}", path)
    return [
        dict(zip(names, combination, strict=True))
        for combination in product(*(values_by_parameter[parameter] for parameter in names))
    ]


def _list_queries(route: Route) -> list[dict[str, str]]:
    names, accounts = dict(route.query), [holder.account.hex() for holder in _list_holders()]
    base = {"asset": "USD"} if route.path in ("/v1/queue", "/v1/liquidity") else {}
    if route.path.startswith("/v1/case-exports"):
        base["format"] = "csv"  # a workbook contains the second in which it was written
    candidates = {
        "other": [str(BIRCH), *accounts] if route.path == "/v1/payments" else accounts[1:2],
        "account": accounts[:3],
        "status": ["rejected"],
        "since": ["2026-01-01"],
    }
    base |= {"limit": "100"} if "limit" in names else {}
    return [
        base,
        *(
            base | {name: value}
            for name, values in candidates.items()
            if name in names
            for value in values
        ),
    ]


def _build_body(route: Route, bank: int) -> bytes | None:
    scenario = shared_mixed_scenario()
    own_outcome = next(
        candidate
        for candidate in _list_outcomes()
        if candidate.account == scenario.fake_ledger.get_root_holder(bank).account
    )
    holder = next(candidate for candidate in _list_holders() if candidate.bank == bank)
    limit_set = LimitSet("USD", 2, settlement.NO_ACCOUNT, (settlement.HIDDEN_ROW,), bytes(32))
    change = encode(decode_canonical(scenario.make_policy_change(ALDER, limit_set)))
    bodies = {
        "/v1/limits/replay": {"change": change.hex()},
        "/v1/references": {
            "references": [
                {
                    "account": own_outcome.account.hex(),
                    "id": own_outcome.id.hex(),
                    "reference": "R-1",
                }
            ]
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


def _fetch_response(
    harness: PagesHarness, token: str, route: Route, url: str, body: bytes | None
) -> Any:
    headers = {"Content-Type": "application/json"}
    reply = harness.edge.call(route.method, url, body, token=token, headers=headers)
    text = re.sub(rb'"request_id": "[^"]*"', b"", reply.body)
    # Only feed books get incoming findings in this harness, and they cannot prove the past.
    text = re.sub(rb'"complete_through":\d+', b"", text).replace(NOT_ON_FEED_MESSAGE.encode(), b"")
    text = re.sub(rb'(This period has no proofs|No proofs are stored)[^"]*', b"", text)
    return reply.status, re.sub(rb'"netted_minor": ?("\d+"|null)', b"", text)


_PER_INSTANCE: Final = ("/v1/access-log", "/v1/clients", "/v1/cases/{number}/export")
"""These contain salted hashes or the instance's own clients, so only their status is compared."""


@pytest.mark.parametrize(
    ("bank", "stride"),
    [
        (ALDER, 7),
        *(pytest.param(*each, marks=pytest.mark.long) for each in ((BIRCH, 3), (CENTRAL, 7))),
    ],
)
def test_shard_api_responses_match_unsharded_service(pairs: Pairs, bank: int, stride: int) -> None:
    harness_pair = pairs[bank]
    tokens, succeeded = [harness.token(STAFF_SCOPES, bank) for harness in harness_pair], set()
    for route in (
        candidate
        for candidate in ROUTES
        if not candidate.is_streaming and candidate.name != "metrics"
    ):
        body = _build_body(route, bank)
        for values, query in [*product(_list_path_values(route.path), _list_queries(route))][
            ::stride
        ]:
            url = f"{route.path.format(**values)}?{urlencode(query)}"
            full, shard = (
                _fetch_response(instance, token, route, url, body)
                for instance, token in zip(harness_pair, tokens, strict=True)
            )
            compared_part = slice(1 if route.path.startswith(_PER_INSTANCE) else 2)
            assert shard[compared_part] == full[compared_part], url
            assert full[0] < 500, url
            succeeded |= {route.name} if full[0] < 300 else set()
    assert len(succeeded) >= 25
    assert {"open_case", "get_case", "change_case"} <= succeeded


@pytest.mark.long(after=1)
@pytest.mark.parametrize("bank", [ALDER, BIRCH])
def test_shard_pages_match_unsharded_service(pairs: Pairs, bank: int) -> None:
    harness_pair = pairs[bank]
    visitors = [
        PageClient(harness).sign_in(harness.token(STAFF_SCOPES, bank)) for harness in harness_pair
    ]
    paths = [
        template.format(**values)
        for template in PAGE_PATHS
        for values in _list_path_values(template)[:7]
    ]
    for path in (
        *paths,
        "/search?q=Cedar",
        f"/payments?other={shared_mixed_scenario().carol.account.hex()}",
    ):
        if path.endswith(("/file", "/export")) or path.startswith(("/case-exports", "/access-log")):
            continue  # workbooks and archives have timestamps; the API's exports are compared
        full, shard = (page_client.open(path) for page_client in visitors)
        assert (shard.status, full.status < 500) == (full.status, True), path
        if not re.search("Needs full books|cannot generate proofs", shard.text):
            texts = {re.sub(r"Complete through block \d+", "", page.text) for page in (full, shard)}
            assert len(texts) == 1, path


def test_customer_gets_same_responses_from_shard(pairs: Pairs) -> None:
    shop, harness_pair = shared_mixed_scenario().shop, pairs[BIRCH]
    tokens = [harness.customer(shop) for harness in harness_pair]
    for route in (
        candidate
        for candidate in GUARDED_ROUTES
        if candidate.method == "GET" and not candidate.is_streaming
    ):
        values = [
            candidate_values
            for candidate_values in _list_path_values(route.path)
            if candidate_values.get("account", shop.account.hex()) == shop.account.hex()
        ]
        for path_values, query in product(values[:5], _list_queries(route)[:4]):
            url = f"{route.path.format(**path_values)}?{urlencode(query)}"
            full, shard = (
                _fetch_response(instance, token, route, url, None)
                for instance, token in zip(harness_pair, tokens, strict=True)
            )
            assert shard == full, url


def test_every_route_refuses_bank_of_other_shard_and_names_that_shard(harnesses: Harnesses) -> None:
    harness, shop = harnesses["west"], shared_mixed_scenario().shop
    token = harness.token(STAFF_SCOPES, BIRCH)
    for route in GUARDED_ROUTES:
        url = route.path.format(**_list_path_values(route.path)[0])
        reply = harness.edge.call(route.method, url, _build_body(route, BIRCH), token=token)
        if route.scopes and any(scope.value in STAFF_SCOPES.split() for scope in route.scopes):
            assert (reply.status, reply.code) == (421, "WRONG_SHARD"), url
            assert (reply.document["bank"], reply.document["books"]) == (BIRCH, "east")
    for token in (harness.customer(shop), harness.supervisor):
        reply = harness.get(f"/v1/receipts/{shop.account.hex()}/{'7' * 64}", token)
        assert (reply.status, reply.document["url"]) == (421, "https://east.invalid")
    page_client = PageClient(harness).sign_in(harness.token(STAFF_SCOPES, BIRCH))
    for path in PAGE_PATHS:
        page = page_client.open(path.format(**_list_path_values(path)[0]))
        assert (page.status, "https://east.invalid" in page.text) == (421, True), path


def test_supervisor_gets_full_response_or_refusal(harnesses: Harnesses) -> None:
    harness_pair, answered = (harnesses["full"], harnesses["west"]), set()
    for route in (
        candidate
        for candidate in GUARDED_ROUTES
        if candidate.method == "GET" and not candidate.is_streaming
    ):
        queries = _list_queries(route)[:3]
        queries += [queries[0] | {"bank": str(ALDER)}] if "bank" in dict(route.query) else []
        for values, query in product(_list_path_values(route.path)[:5], queries):
            url = f"{route.path.format(**values)}?{urlencode(query)}"
            shard = _fetch_response(harness_pair[1], harness_pair[1].supervisor, route, url, None)
            if shard[0] != 421:
                assert shard == _fetch_response(
                    harness_pair[0], harness_pair[0].supervisor, route, url, None
                ), url
                answered.add(route.name)
    assert {"history", "statement", "receipt_at", "accounts"} <= answered
    assert (
        harness_pair[1].get("/v1/payments", harness_pair[1].supervisor).document["books"] == "full"
    )


def _hide_foreign_tiers(payment: ObservedPayment, bank: int) -> ObservedPayment:
    if payment.bank != bank:
        return replace(payment, tier=UNSPECIFIED, limit_minor=NO_LIMIT)
    return payment if payment.payee_bank == bank else replace(payment, payee_tier=UNSPECIFIED)


def _skip_if_feed_lacks_rejection(pairs: Pairs, bank: int) -> None:
    if bank == CEDAR and pairs[bank][1].feed:
        pytest.skip("see test_feed_omits_only_payments_from_unknown_accounts")


def test_feed_omits_only_payments_from_unknown_accounts(pairs: Pairs) -> None:
    full, own = (
        harness.get("/v1/payments?limit=100", harness.token("read:own", CEDAR)).document["payments"]
        for harness in pairs[CEDAR]
    )
    kept = [payment for payment in full if payment["reason"] != "UNKNOWN_ACCOUNT"]
    assert len(kept) == len(full) - 1
    assert own == (kept if pairs[CEDAR][1].feed else full)


def test_note_on_another_banks_payment_is_accepted_but_reference_is_not(pairs: Pairs) -> None:
    """A payee's bank annotates incoming payments, which the payer's account and id identify."""
    payment = {"account": shared_mixed_scenario().alice.account.hex(), "id": "7" * 64}
    calls = (
        ("POST", "/v1/payments/{account}/{id}/notes".format(**payment), {"text": "Expected"}),
        ("PUT", "/v1/references", {"references": [payment | {"reference": "R-2"}]}),
    )
    for harness in pairs[BIRCH]:
        token, headers = harness.token("read:own", BIRCH), {"Content-Type": "application/json"}
        note, reference = (
            harness.edge.call(method, path, json.dumps(body).encode(), token, headers)
            for method, path, body in calls
        )
        assert (note.status, reference.code) == (200, "FOREIGN_ACCOUNT")


@pytest.mark.parametrize("bank", SHARD_BY_BANK)
def test_event_consumers_read_same_data_from_shard(pairs: Pairs, bank: int) -> None:
    _skip_if_feed_lacks_rejection(pairs, bank)

    def read_consumer_data(snapshot: Any) -> Any:
        viewer, start = Viewer("staff", participant=bank), LedgerPosition(0, 0)
        relayed = event_reader.read_events_after(
            snapshot, event_reader.EventFilter(bank, True), start, 999
        )
        payments = fetch_payments_after(snapshot, 0, 999).payments
        assert all(isinstance(payment.tier, int) for payment in payments)
        scored = [payment for payment in payments if bank in (payment.bank, payment.payee_bank)]
        if pairs[bank][1].feed:  # it lacks other banks' attempts to pay this one
            scored = [
                _hide_foreign_tiers(payment, bank)
                for payment in scored
                if payment.bank == bank or payment.result == PaymentResult.SETTLED
            ]
        return read_events_after(snapshot, viewer, None, start, 200).lines, relayed.events, scored

    full, shard = (
        harness.run(harness.books.run_query(read_consumer_data)) for harness in pairs[bank]
    )
    assert shard == full
    assert all(full[:2])


@pytest.mark.parametrize("bank", BANKS)
def test_webhook_gets_same_events_and_retries(pairs: Pairs, bank: int) -> None:
    _skip_if_feed_lacks_rejection(pairs, bank)

    async def read_deliveries(harness: PagesHarness, viewer: Viewer) -> Any:
        source, webhook = LedgerEvents(harness.books), Webhook(1, "", (), viewer, None, 0)
        events, position = await source.read_events_after(webhook, 200)
        retried = [
            await source.read_event_at(webhook, event.position, event.side) for event in events[::9]
        ]
        return events, retried, position

    viewer, harness_pair = (
        Viewer("staff", participant=bank),
        pairs[bank],
    )
    full, shard = (harness.run(read_deliveries(harness, viewer)) for harness in harness_pair)
    assert shard == full
    assert all(full[1])
    foreign_viewer = Viewer("staff", participant=CEDAR if bank in (ALDER, BIRCH) else ALDER)
    with pytest.raises(
        Refused, match=SHARD_BY_BANK[foreign_viewer.bank]
    ):  # so its position does not advance
        harness_pair[1].run(read_deliveries(harness_pair[1], foreign_viewer))


def test_relay_and_fraud_service_do_not_serve_bank_outside_shard(harnesses: Harnesses) -> None:
    harness, scenario = harnesses["west"], shared_mixed_scenario()
    for bank in (None, BIRCH):
        event_filter = event_reader.EventFilter(bank, True)
        with pytest.raises(WrongShard, match="only Alder Bank"):
            harness.run(
                harness.books.run_query(
                    event_reader.read_events_after, event_filter, LedgerPosition(0, 0), 9
                )
            )
    payer_by_account = harness.run(
        harness.books.run_query(fetch_payers, {scenario.alice.account, scenario.shop.account})
    )
    assert [
        payer_by_account[holder.account].is_foreign for holder in (scenario.alice, scenario.shop)
    ] == [False, True]


def _list_foreign_addresses(harness: PagesHarness, bank: int) -> list[Any]:
    """Return the address and id of each customer account of the other banks."""

    def read_addresses(snapshot: Any) -> list[Any]:
        accounts = snapshot.tables.accounts.c
        query = select(accounts.address, accounts.account)
        return snapshot.connection.execute(
            query.where(accounts.participant != bank, accounts.serial > 0)
        ).all()

    return harness.run(harness.books.run_query(read_addresses))


def _normalize_addresses(responses: list[Any], replacements: Any) -> str:
    """Replace addresses with account ids, and drop what derives from them."""
    text = re.sub(r'"logsBloom": "\w+"', "", json.dumps(responses)).lower()
    for address, account in replacements:
        text = text.replace(address.hex(), account.hex())
    return text


@pytest.mark.parametrize("bank", BANKS)
def test_web3_responses_match_unsharded_service(pairs: Pairs, bank: int) -> None:
    scenario = shared_mixed_scenario()
    contract = next(
        address
        for address, code in AssetRegistry(scenario.fake_ledger.genesis).codes.items()
        if code == "USD"
    )
    topics = ["0x" + holder.account.hex().zfill(64) for holder in _list_holders()]
    filters = [[], *([None, topic] for topic in topics), *([None, None, topic] for topic in topics)]
    places = [[outcome.height, outcome.index] for outcome in _list_outcomes()]
    calls = [
        ("eth_call", [{"to": "0x" + contract.hex(), "data": "0x18160ddd"}, "latest"]),
        *(("eth_getLogs", [{"fromBlock": "0x0", "topics": topic}]) for topic in filters),
        *(
            ("eth_getTransactionReceipt", ["0x" + outcome.digest.hex()])
            for outcome in _list_outcomes()[::7]
        ),
        *(("tallystick_payee", ["0x" + holder.account.hex()]) for holder in _list_holders()),
    ]
    body = json.dumps(
        [
            {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
            for method, params in calls
        ]
    )

    def call_rpc(harness: PagesHarness, viewer: Viewer) -> Any:
        handler = RpcHandler(harness.books, harness.parts.block_watcher, "0")
        return json.loads(harness.run(handler.handle_message(viewer, body.encode())))

    def fetch_proofs(harness: PagesHarness, viewer: Viewer) -> Any:
        handler = RpcHandler(harness.books, harness.parts.block_watcher, "0")
        return harness.run(handler.run_query(viewer, lambda reads: reads.proofs(places, [1, 30])))

    viewer, harness_pair = (
        Viewer("staff", participant=bank),
        pairs[bank],
    )
    assert fetch_proofs(harness_pair[1], viewer) == fetch_proofs(harness_pair[0], viewer)
    full = call_rpc(harness_pair[0], viewer)
    own = call_rpc(harness_pair[1], viewer)
    if harness_pair[1].feed:
        assert "lack other banks' issuances" in own[0]["error"]["message"]
        assert _normalize_addresses(own[1:], ()) == _normalize_addresses(
            full[1:], _list_foreign_addresses(harness_pair[0], bank)
        )
    else:
        assert own == full
    assert all("result" in response for response in full)
    foreign_viewer = Viewer("staff", participant=CEDAR if bank in (ALDER, BIRCH) else ALDER)
    assert (
        f"https://{SHARD_BY_BANK[foreign_viewer.bank]}.invalid"
        in call_rpc(harness_pair[1], foreign_viewer)[0]["error"]["message"]
    )
