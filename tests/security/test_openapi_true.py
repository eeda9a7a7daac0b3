"""A real node's success and error responses match its OpenAPI description on every route."""

import json
import re
import time
from collections.abc import Iterator
from typing import Any

import pytest
from msgspec import msgpack

from tallystick.network.wire.transactions.codec import TRANSACTION
from tests.security.bad_inputs import encode_valid_transfer
from tests.security.raw_client import RawHttpsClient, Reply
from tests.security.real_node import RealNetwork

Document = dict[str, Any]
JSON, MSGPACK = "application/json", "application/msgpack"


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealNetwork]:
    with RealNetwork(tmp_path_factory.mktemp("network")) as running:
        issue = running.build_issue(1_000_000)
        assert running.edge.submit(running.token("central-bank"), issue, wait="final").status == 200
        yield running


# A minimal JSON Schema validator

JSON_TYPES = {
    "object": dict,
    "array": list,
    "string": str,
    "integer": int,
    "number": (int, float),
    "boolean": bool,
    "null": type(None),
}


def iter_schema_errors(
    document: Document, schema: Document, value: Any, at: str = "$"
) -> Iterator[str]:
    """Yield each mismatch between `value` and `schema`. Only the keywords in our description are
    supported; any other fails the test. The schemas allow the fields of later releases, but must
    list this release's, except in a problem or a receipt's transaction.
    """
    unknown = set(schema) - {
        "$ref",
        "anyOf",
        "type",
        "properties",
        "required",
        "additionalProperties",
        "items",
        "enum",
        "const",
        "pattern",
        "title",
        "description",
        "default",
        "format",
    }
    assert not unknown, unknown
    if "$ref" in schema:
        name = schema["$ref"].rpartition("/")[2]
        yield from iter_schema_errors(document, document["components"]["schemas"][name], value, at)
    if "anyOf" in schema and all(
        any(iter_schema_errors(document, option, value, at)) for option in schema["anyOf"]
    ):
        yield f"{at}: fits none of {schema['anyOf']}"
    json_type = schema.get("type")
    if json_type and (
        not isinstance(value, JSON_TYPES[json_type])
        or (isinstance(value, bool) and json_type != "boolean")
    ):
        yield f"{at}: {value!r} is no {json_type}"
        return
    if value not in schema.get("enum", [value]) or value != schema.get("const", value):
        yield f"{at}: {value!r} is not allowed"
    if "pattern" in schema and isinstance(value, str) and not re.search(schema["pattern"], value):
        yield f"{at}: {value!r} does not fit {schema['pattern']}"
    if isinstance(value, list) and "items" in schema:
        for index, item in enumerate(value):
            yield from iter_schema_errors(document, schema["items"], item, f"{at}[{index}]")
    if isinstance(value, dict):
        properties = schema.get("properties", {})
        yield from (
            f"{at}: has no {name}" for name in schema.get("required", ()) if name not in value
        )
        for name, item in value.items():
            if name in properties:
                yield from iter_schema_errors(document, properties[name], item, f"{at}.{name}")
            elif (
                properties and not at.endswith(".transaction") and schema.get("title") != "Problem"
            ):
                yield f"{at}: has an unknown {name}"


# Responses


def assert_response_documented(document: Document, method: str, path: str, reply: Reply) -> str:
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
    context = f"{method} {template} answered {reply.status}"
    response_spec = operation["responses"].get(str(reply.status))
    assert response_spec, f"{context}, which is not described: {reply.body[:200]!r}"
    content_type = reply.headers["content-type"].partition(";")[0]
    assert content_type in response_spec["content"], f"{context} with {content_type}"
    if content_type.endswith("json"):
        schema = response_spec["content"][content_type]["schema"]
        assert list(iter_schema_errors(document, schema, reply.document)) == [], context
    if reply.code is not None:
        assert reply.code in response_spec["description"].split(", "), f"{context} {reply.code}"
    return f"{operation['operationId']} {reply.status}"


def iter_get_requests(network: RealNetwork) -> Iterator[tuple[str, str]]:
    """Yield (principal, path) pairs with valid and invalid requests for every GET route."""
    settled = TRANSACTION.decode(network.build_issue(1_000_000))
    issuer, payer = network.root_account(1).hex(), network.root_account(2).hex()
    settled_path, unused_path = f"{issuer}/{settled.id.hex()}", f"{payer}/{'ee' * 32}"
    expired_query = f"digest={'00' * 32}&valid_until_ms=1"
    key = network.key("bank-a").public_key.format().hex()
    deal = f"deal?request={'ee' * 32}&counterparty={issuer}"
    for principal in ("bank-a", "bank-b", "regulator"):
        for account in (payer, "ee" * 20, "xyz"):
            for route in ("limits", "controls", f"pending/{'ee' * 32}", "pending/1", deal, "deal"):
                yield principal, f"/v1/accounts/{account}/{route}"
            yield from (
                (principal, f"/v1/accounts/{account}/keys/{key_text}") for key_text in (key, "x")
            )
    for principal, paths in {
        "central-bank": [
            f"/v1/{resource}/{settled_path}" for resource in ("receipts", "transactions")
        ],
        "bank-a": [
            f"/v1/accounts/{payer}",
            f"/v1/accounts/{issuer}",
            f"/v1/accounts/{'ee' * 20}",
            "/v1/accounts/xyz",
            "/v1/banks/1/keys",
            "/v1/banks/999/keys",
            "/v1/banks/x/keys",
            f"/v1/receipts/{unused_path}",
            f"/v1/receipts/{unused_path}?read=never",
            f"/v1/receipts/{issuer}/{'ee' * 32}",
            f"/v1/transactions/{unused_path}?read=quorum",
            f"/v1/transactions/{payer}/1",
            f"/v1/absences/{unused_path}",
            f"/v1/absences/{unused_path}?{expired_query}",
            f"/v1/absences/{settled_path}?{expired_query}",
            "/v1/records",
            "/v1/records?name=members",
            f"/v1/records?name=account/{issuer}",
            "/v1/blocks/1",
            "/v1/evidence",
            "/metrics",
            "/v1/why-stalled",
            "/v1/operations/backup",
        ],
        "regulator": [
            "/v1/blocks/1",
            "/v1/blocks/999999",
            "/v1/blocks/x",
            "/v1/incoming-findings",
            "/v1/incoming-findings?height=1",
            "/v1/records?name=incoming-findings",
            "/v1/blocks",
            "/v1/base-state",
            "/v1/blocks?from=0",
            "/v1/blocks?from=1",
            "/v1/blocks?from=999999&wait_ms=1",
            "/v1/blocks?from=1&wait_ms=x",
            "/v1/evidence",
            "/v1/evidence?from=x",
            "/v1/why-stalled",
            "/v1/status",
            "/v1/clients",
            "/v1/validators",
            "/v1/descriptors",
            "/v1/genesis",
            "/metrics",
            f"/v1/receipts/{settled_path}",
            f"/v1/transactions/{settled_path}",
            f"/v1/accounts/{payer}",
            f"/v1/accounts/{'ee' * 20}",
            "/v1/records?name=rules",
            f"/v1/accounts/{payer}/addresses/{payer}",
            f"/v1/accounts/{payer}/addresses/{'ee' * 20}?opened=1-0",
            f"/v1/accounts/{payer}/addresses/{'ee' * 20}?opened=x",
            "/v1/checkpoints/latest",
            "/v1/checkpoints/latest?form=note",
            "/v1/checkpoints/latest?form=x",
            "/v1/checkpoints/999999",
            "/v1/checkpoints/x",
            "/v1/epochs",
            "/v1/epochs?from=0",
            "/v1/history/links",
            "/v1/history/links?from=0",
            "/v1/history/links?from=999999",
            "/v1/history/links?from=x",
            "/v1/history/consistency",
            "/v1/history/consistency?from=0&to=1",
            "/v1/history/consistency?from=1&to=0",
            "/v1/history/consistency?to=999999",
        ],
        "operator": ["/v1/operations/backup"],
        "": ["/healthz", "/readyz", "/openapi.json", "/v1/status", "/metrics"],
    }.items():
        yield from ((principal, path) for path in paths)


def check_get_routes(network: RealNetwork, edge: RawHttpsClient) -> set[str]:
    document = edge.call("GET", "/openapi.json").document
    seen = set()
    for principal, path in iter_get_requests(network):
        reply = edge.call("GET", path, token=network.token(principal) if principal else None)
        if reply.status == 404 and reply.document["detail"] == "There is no such path.":
            continue  # an observer has fewer routes
        seen.add(assert_response_documented(document, "GET", path, reply))
    operation_ids = {
        op["operationId"] for item in document["paths"].values() for op in item.values()
    }
    succeeded = {result.removesuffix(" 200") for result in seen if result.endswith(" 200")}
    assert (
        operation_ids - succeeded
        <= {
            "submit",
            "assessments",
            "hand_over",
            "used_ids",
            "returns",
            "ready",
            "checkpoint",
            "absence",
            "feed",  # needs a confidential network; see tests/e2e/confidentiality/test_feed_route.py
            "feed_base_state",  # needs a confidential network; see tests/e2e/confidentiality/test_feed_recovery.py
            "incoming_findings",  # needs protocol level 4; see tests/e2e/compliance/test_controls.py
        }
    )
    return seen


def test_get_responses_match_openapi(network: RealNetwork) -> None:
    deadline_s = time.monotonic() + 120
    token = network.token("regulator")
    while network.edge.call("GET", "/v1/checkpoints/latest", token=token).status != 200:
        assert time.monotonic() < deadline_s, "no checkpoint"
    seen = check_get_routes(network, network.edge)
    assert {"account 403", "block 404", "record 400", "status 401"} <= seen


def test_binary_routes_return_json_if_only_json_is_accepted(network: RealNetwork) -> None:
    edge = network.edge
    document = edge.call("GET", "/openapi.json").document
    for principal, path in (
        ("bank-a", "/v1/history/links?from=0"),
        ("operator", "/v1/operations/backup"),
    ):
        for accept, content_type in (
            ("application/json", JSON),
            ("application/json, application/problem+json", JSON),
            ("application/json, */*;q=0.1", "application/octet-stream"),
            ("*/*", "application/octet-stream"),
        ):
            reply = edge.call(
                "GET", path, token=network.token(principal), headers={"Accept": accept}
            )
            assert assert_response_documented(document, "GET", path, reply).endswith(" 200")
            assert reply.headers["content-type"].partition(";")[0] == content_type
    token = network.token("bank-a")
    raw = edge.call("GET", "/v1/history/links?from=1", token=token).body
    json_document = edge.call(
        "GET", "/v1/history/links?from=1", token=token, headers={"Accept": JSON}
    ).document
    assert json_document["first"] == 1
    assert raw.hex().startswith(json_document["links"][0])


def test_observer_responses_match_openapi(network: RealNetwork) -> None:
    edge = network.start_observer()
    deadline_s = time.monotonic() + 120
    while edge.call("GET", "/readyz").status != 200:
        assert time.monotonic() < deadline_s, "the observer does not follow"
    assert {"account 200", "account 404", "status 401"} <= check_get_routes(network, edge)


def test_post_responses_match_openapi(network: RealNetwork) -> None:
    edge, path, token = network.edge, "/v1/transactions", network.token("bank-a")
    document = edge.call("GET", "/openapi.json").document
    transfers = iter(
        encode_valid_transfer(network.build_target(), number) for number in range(900, 950)
    )

    def post(body: bytes, query: str = "", kind: str = JSON, bearer: str = token) -> str:
        reply = edge.call("POST", path + query, body, bearer, {"Content-Type": kind})
        return assert_response_documented(document, "POST", path, reply)

    def encode_request(*transactions: bytes, wait: str = "final") -> bytes:
        return json.dumps(
            {"transactions": [raw.hex() for raw in transactions], "wait": wait}
        ).encode()

    successes = [
        post(encode_request(next(transfers))),
        post(encode_request(next(transfers), b"\x01", wait="received")),
        post(encode_request(next(transfers), wait="accepted")),
        post(encode_request(next(transfers), wait="accepted"), "?batches=once"),
        post(msgpack.encode((3, 0, [next(transfers)])), kind=MSGPACK),
    ]
    assert successes == ["submit 200"] * 5
    refusals = [
        post(encode_request(b"\x01")),
        post(b"{"),
        post(b"{}", kind="text/plain"),
        post(b" " * (4 * 1024 * 1024 + 1)),
        post(encode_request(next(transfers)), bearer=network.token("regulator")),
        post(encode_request(next(transfers)), bearer=network.token("bank-b")),
        post(encode_request(next(transfers)), bearer="x"),
    ]
    assert refusals == [f"submit {status}" for status in (400, 400, 415, 413, 403, 403, 401)]
    for principal, query, status in (
        ("operator", "?to=x", 400),
        ("operator", "", 200),
        ("bank-a", "", 403),
    ):
        reply = edge.call(
            "POST", f"/v1/operations/hand-over{query}", token=network.token(principal)
        )
        assert (
            assert_response_documented(document, "POST", "/v1/operations/hand-over", reply)
            == f"hand_over {status}"
        )
    for principal, query, status in (
        ("operator", "?level=2", 200),
        ("central-bank", "?level=2", 200),
        ("operator", "", 400),
        ("operator", "?level=99", 400),
        ("bank-a", "?level=2", 403),
    ):
        reply = edge.call("POST", f"/v1/operations/ready{query}", token=network.token(principal))
        assert (
            assert_response_documented(document, "POST", "/v1/operations/ready", reply)
            == f"ready {status}"
        )
