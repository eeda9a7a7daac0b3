"""A real node's success and error responses match its OpenAPI description on every route."""

import json
import re
import time
from collections.abc import Iterator
from typing import Any

import pytest
from msgspec import msgpack

from tallystick.network.wire.transactions.codec import TRANSACTION
from tests.security.bad_inputs import good
from tests.security.edge import Edge, Reply
from tests.security.real_node import RealNetwork

Document = dict[str, Any]
JSON, MSGPACK = "application/json", "application/msgpack"


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealNetwork]:
    with RealNetwork(tmp_path_factory.mktemp("network")) as network:
        issue = network.issue(1_000_000)
        assert network.edge.submit(network.token("central-bank"), issue, wait="final").status == 200
        yield network


# A minimal JSON Schema validator

KINDS = {
    "object": dict,
    "array": list,
    "string": str,
    "integer": int,
    "number": (int, float),
    "boolean": bool,
    "null": type(None),
}


def faults(document: Document, schema: Document, value: Any, at: str = "$") -> Iterator[str]:
    """Yield each mismatch between `value` and `schema`. Only the keywords in our description are
    supported; any other fails the test.
    """
    unknown = set(schema) - {
        "$ref", "anyOf", "type", "properties", "required", "additionalProperties", "items", "enum", "const",
        "pattern", "title", "description", "default", "format",
    }  # fmt: skip
    assert not unknown, unknown
    if "$ref" in schema:
        name = schema["$ref"].rpartition("/")[2]
        yield from faults(document, document["components"]["schemas"][name], value, at)
    if "anyOf" in schema and all(
        any(faults(document, each, value, at)) for each in schema["anyOf"]
    ):
        yield f"{at}: fits none of {schema['anyOf']}"
    kind = schema.get("type")
    if kind and (
        not isinstance(value, KINDS[kind]) or (isinstance(value, bool) and kind != "boolean")
    ):
        yield f"{at}: {value!r} is no {kind}"
        return
    if value not in schema.get("enum", [value]) or value != schema.get("const", value):
        yield f"{at}: {value!r} is not allowed"
    if "pattern" in schema and isinstance(value, str) and not re.search(schema["pattern"], value):
        yield f"{at}: {value!r} does not fit {schema['pattern']}"
    if isinstance(value, list) and "items" in schema:
        for index, each in enumerate(value):
            yield from faults(document, schema["items"], each, f"{at}[{index}]")
    if isinstance(value, dict):
        known = schema.get("properties", {})
        yield from (
            f"{at}: has no {name}" for name in schema.get("required", ()) if name not in value
        )
        for name, each in value.items():
            if name in known:
                yield from faults(document, known[name], each, f"{at}.{name}")
            elif schema.get("additionalProperties") is False:
                yield f"{at}: has an unknown {name}"


# Responses


def check(document: Document, method: str, path: str, reply: Reply) -> str:
    """Assert that the response's status, content type, shape and code are documented. Return
    "operation status".
    """
    template, item = next(
        (template, item)
        for template, item in document["paths"].items()
        if re.fullmatch(re.sub(r"\{\w+\}", "[^/]+", template), path.partition("?")[0])
        and method.lower() in item
    )
    operation = item[method.lower()]
    where = f"{method} {template} answered {reply.status}"
    described = operation["responses"].get(str(reply.status))
    assert described, f"{where}, which is not described: {reply.body[:200]!r}"
    kind = reply.headers["content-type"].partition(";")[0]
    assert kind in described["content"], f"{where} with {kind}"
    if kind.endswith("json"):
        schema = described["content"][kind]["schema"]
        assert list(faults(document, schema, reply.document)) == [], where
    if reply.code is not None:
        assert reply.code in described["description"].split(", "), f"{where} {reply.code}"
    return f"{operation['operationId']} {reply.status}"


def questions(network: RealNetwork) -> Iterator[tuple[str, str]]:
    """Yield (principal, path) pairs with valid and invalid requests for every GET route."""
    settled = TRANSACTION.decode(network.issue(1_000_000))
    issuer, payer = network.root(1).hex(), network.root(2).hex()
    place, nothing = f"{issuer}/{settled.id.hex()}", f"{payer}/{'ee' * 32}"
    past = f"digest={'00' * 32}&valid_until_ms=1"
    key = network.key("bank-a").public_key.format().hex()
    deal = f"deal?request={'ee' * 32}&counterparty={issuer}"
    for who in ("bank-a", "bank-b", "regulator"):
        for account in (payer, "ee" * 20, "xyz"):
            for route in ("limits", "controls", f"pending/{'ee' * 32}", "pending/1", deal, "deal"):
                yield who, f"/v1/accounts/{account}/{route}"
            yield from ((who, f"/v1/accounts/{account}/keys/{each}") for each in (key, "x"))
    for who, paths in {
        "central-bank": [f"/v1/{kind}/{place}" for kind in ("receipts", "transactions")],
        "bank-a": [
            f"/v1/accounts/{payer}", f"/v1/accounts/{issuer}", f"/v1/accounts/{'ee' * 20}", "/v1/accounts/xyz",
            "/v1/banks/1/keys", "/v1/banks/999/keys", "/v1/banks/x/keys",
            f"/v1/receipts/{nothing}", f"/v1/receipts/{nothing}?read=never", f"/v1/receipts/{issuer}/{'ee' * 32}",
            f"/v1/transactions/{nothing}?read=quorum", f"/v1/transactions/{payer}/1",
            f"/v1/absences/{nothing}", f"/v1/absences/{nothing}?{past}", f"/v1/absences/{place}?{past}",
            "/v1/records", "/v1/records?name=members", f"/v1/records?name=account/{issuer}",
            "/v1/blocks/1", "/v1/evidence", "/metrics", "/v1/why-stalled", "/v1/operations/backup",
        ],
        "regulator": [
            "/v1/blocks/1", "/v1/blocks/999999", "/v1/blocks/x",
            "/v1/incoming-findings", "/v1/incoming-findings?height=1", "/v1/records?name=incoming-findings",
            "/v1/blocks", "/v1/blocks?from=0", "/v1/blocks?from=1", "/v1/blocks?from=999999&wait_ms=1", "/v1/blocks?from=1&wait_ms=x", "/v1/evidence", "/v1/evidence?from=x",
            "/v1/why-stalled", "/v1/status", "/v1/clients", "/v1/genesis", "/metrics", f"/v1/receipts/{place}",
            f"/v1/transactions/{place}", f"/v1/accounts/{payer}", f"/v1/accounts/{'ee' * 20}", "/v1/records?name=rules",
            f"/v1/accounts/{payer}/addresses/{payer}", f"/v1/accounts/{payer}/addresses/{'ee' * 20}?opened=1-0", f"/v1/accounts/{payer}/addresses/{'ee' * 20}?opened=x",
            "/v1/checkpoints/latest", "/v1/checkpoints/latest?form=note", "/v1/checkpoints/latest?form=x",
            "/v1/checkpoints/999999", "/v1/checkpoints/x", "/v1/history/links", "/v1/history/links?from=0", "/v1/history/links?from=999999",
            "/v1/history/links?from=x", "/v1/history/consistency", "/v1/history/consistency?from=0&to=1",
            "/v1/history/consistency?from=1&to=0", "/v1/history/consistency?to=999999",
        ],
        "operator": ["/v1/operations/backup"],
        "": ["/healthz", "/readyz", "/openapi.json", "/v1/status", "/metrics"],
    }.items():  # fmt: skip
        yield from ((who, path) for path in paths)


def check_reading(network: RealNetwork, edge: Edge) -> set[str]:
    document = edge.call("GET", "/openapi.json").document
    seen = set()
    for who, path in questions(network):
        reply = edge.call("GET", path, token=network.token(who) if who else None)
        if reply.status == 404 and reply.document["detail"] == "There is no such path.":
            continue  # an observer has fewer routes
        seen.add(check(document, "GET", path, reply))
    served = {op["operationId"] for item in document["paths"].values() for op in item.values()}
    good_ones = {each.removesuffix(" 200") for each in seen if each.endswith(" 200")}
    assert served - good_ones <= {
        "submit",
        "hand_over",
        "used_ids",
        "ready",
        "checkpoint",
        "absence",
        "incoming_findings",  # needs protocol level 4; see tests/e2e/test_controls.py
    }
    return seen


def test_every_answer_to_a_reader_is_described(network: RealNetwork) -> None:
    until_s = time.monotonic() + 120
    token = network.token("regulator")
    while network.edge.call("GET", "/v1/checkpoints/latest", token=token).status != 200:
        assert time.monotonic() < until_s, "no checkpoint"
    seen = check_reading(network, network.edge)
    assert {"account 403", "block 404", "record 400", "status 401"} <= seen


def test_bytes_come_as_json_for_whoever_accepts_nothing_else(network: RealNetwork) -> None:
    edge = network.edge
    document = edge.call("GET", "/openapi.json").document
    for who, path in (
        ("bank-a", "/v1/history/links?from=0"),
        ("operator", "/v1/operations/backup"),
    ):
        for accept, kind in (
            ("application/json", JSON),
            ("application/json, application/problem+json", JSON),
            ("application/json, */*;q=0.1", "application/octet-stream"),
            ("*/*", "application/octet-stream"),
        ):
            reply = edge.call("GET", path, token=network.token(who), headers={"Accept": accept})
            assert check(document, "GET", path, reply).endswith(" 200")
            assert reply.headers["content-type"].partition(";")[0] == kind
    token = network.token("bank-a")
    raw = edge.call("GET", "/v1/history/links?from=1", token=token).body
    listed = edge.call(
        "GET", "/v1/history/links?from=1", token=token, headers={"Accept": JSON}
    ).document
    assert listed["first"] == 1
    assert raw.hex().startswith(listed["links"][0])


def test_every_answer_of_an_observer_is_described(network: RealNetwork) -> None:
    edge = network.start_observer()
    until_s = time.monotonic() + 120
    while edge.call("GET", "/readyz").status != 200:
        assert time.monotonic() < until_s, "the observer does not follow"
    assert {"account 200", "account 404", "status 401"} <= check_reading(network, edge)


def test_every_answer_to_a_submission_is_described(network: RealNetwork) -> None:
    edge, path, token = network.edge, "/v1/transactions", network.token("bank-a")
    document = edge.call("GET", "/openapi.json").document
    raws = iter(good(network.target(), number) for number in range(900, 950))

    def post(body: bytes, query: str = "", kind: str = JSON, who: str = token) -> str:
        reply = edge.call("POST", path + query, body, who, {"Content-Type": kind})
        return check(document, "POST", path, reply)

    def asked(*transactions: bytes, wait: str = "final") -> bytes:
        return json.dumps(
            {"transactions": [raw.hex() for raw in transactions], "wait": wait}
        ).encode()

    good_ones = [
        post(asked(next(raws))),
        post(asked(next(raws), b"\x01", wait="received")),
        post(asked(next(raws), wait="accepted")),
        post(asked(next(raws), wait="accepted"), "?batches=once"),
        post(msgpack.encode((3, 0, [next(raws)])), kind=MSGPACK),
    ]
    assert good_ones == ["submit 200"] * 5
    refusals = [
        post(asked(b"\x01")),
        post(b"{"),
        post(b"{}", kind="text/plain"),
        post(b" " * (4 * 1024 * 1024 + 1)),
        post(asked(next(raws)), who=network.token("regulator")),
        post(asked(next(raws)), who=network.token("bank-b")),
        post(asked(next(raws)), who="x"),
    ]
    assert refusals == [f"submit {status}" for status in (400, 400, 415, 413, 403, 403, 401)]
    for who, query, status in (
        ("operator", "?to=x", 400),
        ("operator", "", 200),
        ("bank-a", "", 403),
    ):
        reply = edge.call("POST", f"/v1/operations/hand-over{query}", token=network.token(who))
        assert check(document, "POST", "/v1/operations/hand-over", reply) == f"hand_over {status}"
    for who, query, status in (
        ("operator", "?level=2", 200),
        ("central-bank", "?level=2", 200),
        ("operator", "", 400),
        ("operator", "?level=99", 400),
        ("bank-a", "?level=2", 403),
    ):
        reply = edge.call("POST", f"/v1/operations/ready{query}", token=network.token(who))
        assert check(document, "POST", "/v1/operations/ready", reply) == f"ready {status}"
