"""Each kind of invalid HTTP input gets its own status and code over real TLS, and the node keeps
running.

Covers invalid transactions (the table in `bad_inputs`), malformed requests, limits, and floods.
"""

import contextlib
import gzip
import json
import socket
import ssl
import threading
import zlib
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest
from msgspec import msgpack

from localnet.waiting import TIMEOUT_S, wait_until
from tallystick.common.errors import OperationalError
from tallystick.network.proofs.receipts import BUNDLE
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.codec import TRANSACTION, body_id
from tallystick.node.core.effects import Answer
from tallystick.node.core.events import Wait
from tallystick.server import bounds
from tests.security.api_harness import (
    NETWORK,
    NOW_MS,
    OTHER,
    OWN,
    NodeApiHarness,
    refused_answer,
    signed_transfer,
)
from tests.security.bad_inputs import (
    InvalidTransaction,
    Target,
    all_cases,
    check_case,
    encode_valid_transfer,
)
from tests.unit.network.wire import examples

MSGPACK = "application/msgpack"


@pytest.fixture(scope="module")
def harness(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeApiHarness]:
    with NodeApiHarness(tmp_path_factory.mktemp("node")) as harness:
        yield harness


@pytest.fixture(scope="module")
def target(harness: NodeApiHarness) -> Target:
    return build_target(harness)


def build_target(harness: NodeApiHarness) -> Target:
    return Target(
        edge=harness.edge,
        token=harness.issuer.token("submit read:own", 2),
        chain=NETWORK.chain,
        digest=NETWORK.digest,
        payer=OWN,
        payer_key=examples.spend_key(1),
        creditor=OTHER,
        foreign=OTHER,
        foreign_key=examples.spend_key(2),
        now_ms=NOW_MS,
        max_validity_ms=NETWORK.genesis.parameters.max_validity_ms,
    )


def stateless_cases() -> tuple[InvalidTransaction, ...]:
    """Return the table of cases for a dummy target. Only their names and bytes are used."""
    dummy_target = Target(
        None,  # type: ignore[arg-type]
        "",
        NETWORK.chain,
        NETWORK.digest,
        OWN,
        examples.spend_key(1),
        OTHER,
        OTHER,
        examples.spend_key(2),
        NOW_MS,
        NETWORK.genesis.parameters.max_validity_ms,
    )
    return tuple(case for case in all_cases(dummy_target) if not case.needs_ledger)


@pytest.mark.parametrize("case", stateless_cases(), ids=lambda case: case.name)
def test_invalid_transaction_gets_specific_code(target: Target, case: InvalidTransaction) -> None:
    assert check_case(target, case) is None


def test_case_names_are_unique() -> None:
    names = [case.name for case in stateless_cases()]
    assert len(set(names)) == len(names) == 36


def test_valid_transaction_is_received(target: Target) -> None:
    reply = target.edge.submit(target.token, encode_valid_transfer(target, 700))
    assert reply.status == 200
    (result,) = reply.document["results"]
    transaction = TRANSACTION.decode(encode_valid_transfer(target, 700))
    assert result["state"] == "received"
    assert result["digest"] == NETWORK.digest(transaction).hex()
    assert result["id"] == transaction.id.hex()


def test_batch_reports_result_per_transaction(target: Target) -> None:
    reply = target.edge.submit(
        target.token,
        encode_valid_transfer(target, 701),
        b"\x01",
        encode_valid_transfer(target, 702),
    )
    assert reply.status == 200
    states = [(result["state"], result["reason"]) for result in reply.document["results"]]
    assert states == [("received", None), ("refused", "MALFORMED"), ("received", None)]


def test_final_result_includes_receipt(harness: NodeApiHarness, target: Target) -> None:
    reply = target.edge.submit(target.token, harness.settled, wait="final")
    (result,) = reply.document["results"]
    assert result["state"] == "final"
    assert result["receipt"]["outcome"]["status"] == "SETTLED"


# Malformed requests

BAD_JSON = {
    "empty": b"",
    "not JSON": b"{",
    "not UTF-8": b'{"transactions":["\xff"]}',
    "a list": b"[]",
    "nothing to do": b'{"transactions":[]}',
    "no list": b'{"transactions":"00"}',
    "not hex": b'{"transactions":["xyz"]}',
    "odd hex": b'{"transactions":["abc"]}',
    "empty hex": b'{"transactions":[""]}',
    "0x alone": b'{"transactions":["0x"]}',
    "a number": b'{"transactions":[1]}',
    "an unknown field": b'{"transactions":["00"],"priority":1}',
    "an unknown wait": b'{"transactions":["00"],"wait":"settled"}',
    "a negative time-out": b'{"transactions":["00"],"timeout_ms":-1}',
    "a time-out too long": b'{"transactions":["00"],"timeout_ms":60001}',
    "a time-out in text": b'{"transactions":["00"],"timeout_ms":"10"}',
    "a fractional time-out": b'{"transactions":["00"],"timeout_ms":1.5}',
    "not a number": b'{"transactions":["00"],"timeout_ms":NaN}',
    "nested without end": b"[" * 100_000,
}
BAD_MSGPACK = {
    "empty": b"",
    "garbage": b"\xc1\xff",
    "a map": msgpack.encode({"wait": 1}),
    "too short": msgpack.encode([1, 10]),
    "too long": msgpack.encode([1, 10, [b"\x00"], 0]),
    "unknown wait": msgpack.encode([4, 10, [b"\x00"]]),
    "time-out too long": msgpack.encode([1, 60_001, [b"\x00"]]),
    "text for bytes": msgpack.encode([1, 10, ["00"]]),
    "nothing to do": msgpack.encode([1, 10, []]),
    "nested without end": b"\x91" * 100_000,
}


@pytest.mark.parametrize("name", BAD_JSON)
def test_invalid_json_returns_400(target: Target, name: str) -> None:
    reply = target.edge.post(BAD_JSON[name], target.token)
    assert (reply.status, reply.code) == (400, "BAD_REQUEST"), reply.body


@pytest.mark.parametrize("name", BAD_MSGPACK)
def test_invalid_msgpack_returns_400(target: Target, name: str) -> None:
    reply = target.edge.post(BAD_MSGPACK[name], target.token, MSGPACK)
    assert (reply.status, reply.code) == (400, "BAD_REQUEST"), reply.body


@pytest.mark.parametrize(
    "path",
    [
        f"/v1/accounts/{'0' * 39}",
        f"/v1/accounts/{'0' * 41}",
        f"/v1/accounts/{'g' * 40}",
        f"/v1/accounts/{'%C3%A9' * 20}",
        f"/v1/receipts/{'00' * 20}/{'00' * 31}",
        f"/v1/receipts/{'00' * 20}/{'00' * 32}?digest=00",
        f"/v1/receipts/{'00' * 20}/{'00' * 32}?body_id=zz",
        f"/v1/transactions/{'00' * 20}/xyz",
        f"/v1/absences/{'00' * 20}/{'00' * 32}",
        f"/v1/absences/{'00' * 20}/{'00' * 32}?digest={'00' * 32}",
        f"/v1/absences/{'00' * 20}/{'00' * 32}?digest={'00' * 32}&valid_until_ms=-1",
        f"/v1/absences/{'00' * 20}/{'00' * 32}?digest={'00' * 32}&valid_until_ms={'9' * 17}",
        f"/v1/absences/{'00' * 20}/{'00' * 32}?digest=00&valid_until_ms=1",
        "/v1/blocks/-1",
        "/v1/blocks/1.0",
        "/v1/blocks?from=-1",
        "/v1/blocks?from=0",
        "/v1/blocks?from=1&wait_ms=1e3",
        "/v1/blocks/9223372036854775808",
        "/v1/blocks/" + "9" * 5_000,
        "/v1/blocks/%D9%A1",
    ],
)
def test_invalid_path_returns_400(harness: NodeApiHarness, path: str) -> None:
    reply = harness.edge.call("GET", path, token=harness.issuer.token("read:all"))
    assert (reply.status, reply.code) == (400, "BAD_REQUEST")


@pytest.mark.parametrize(
    "path",
    [
        f"/v1/accounts/{'ee' * 20}",
        f"/v1/receipts/{'ee' * 20}/{'00' * 32}",
        f"/v1/transactions/{'ee' * 20}/{'00' * 32}",
        f"/v1/absences/{'ee' * 20}/{'00' * 32}?digest={'00' * 32}&valid_until_ms={2**53 - 1}",
        "/v1/blocks/2",
        "/v1/blocks/9223372036854775807",
        "/v1/nothing",
        "/",
        "/../../etc/passwd",
    ],
)
def test_missing_resource_returns_404(harness: NodeApiHarness, path: str) -> None:
    reply = harness.edge.call("GET", path, token=harness.issuer.token("read:all"))
    assert (reply.status, reply.code) == (404, "NOT_FOUND")


def test_receipt_digest_mismatch_reports_actual_digest(harness: NodeApiHarness) -> None:
    settled = TRANSACTION.decode(harness.settled)
    path = f"/v1/receipts/{OWN.hex()}/{settled.id.hex()}"
    token = harness.issuer.token("read:all")
    actual_digest = NETWORK.digest(settled).hex()
    assert harness.edge.call("GET", f"{path}?digest={actual_digest}", token=token).status == 200
    mismatch = harness.edge.call("GET", f"{path}?digest={'00' * 32}", token=token)
    assert (mismatch.status, mismatch.code) == (404, "NOT_FOUND")
    assert mismatch.document["taken_by"] == actual_digest
    by_body = harness.edge.call(
        "GET", f"{path}?body_id={body_id(harness.settled).hex()}", token=token
    )
    assert by_body.status == 200
    other_body = harness.edge.call(
        "GET", f"{path}?body_id={body_id(harness.foreign).hex()}", token=token
    )
    assert other_body.status == 404


@pytest.mark.parametrize("kind", ["text/plain", "application/xml", "multipart/form-data", ""])
def test_unsupported_content_type_returns_415(target: Target, kind: str) -> None:
    reply = target.edge.post(b"{}", target.token, kind)
    assert (reply.status, reply.code) == (415, "BAD_REQUEST")


def test_compressed_body_is_rejected(target: Target) -> None:
    headers = {"Content-Type": "application/json", "Content-Encoding": "gzip"}
    reply = target.edge.call("POST", "/v1/transactions", b"\x1f\x8b", target.token, headers)
    assert reply.status in {400, 415}
    assert reply.code == "BAD_REQUEST"


def test_compressed_lookup_is_decompressed_up_to_the_size_limit(target: Target) -> None:
    lookup = json.dumps({"ids": ["00" * 32]}).encode()
    for encoding, body, status in [
        ("gzip", gzip.compress(lookup), 200),
        ("deflate", zlib.compress(lookup), 200),
        ("deflate", zlib.compress(lookup, wbits=-zlib.MAX_WBITS), 200),
        ("gzip", gzip.compress(lookup)[:-1], 400),
        ("gzip", lookup, 400),
        ("gzip", gzip.compress(lookup + b" " * bounds.BODY_BYTES_MAX), 413),
    ]:
        headers = {"Content-Type": "application/json", "Content-Encoding": encoding}
        path = f"/v1/accounts/{OWN.hex()}/ids"
        assert target.edge.call("POST", path, body, target.token, headers).status == status


@pytest.mark.parametrize("method", ["PUT", "DELETE", "PATCH", "GET"])
def test_wrong_method_returns_405_with_allow_header(target: Target, method: str) -> None:
    reply = target.edge.call(method, "/v1/transactions", token=target.token)
    assert (reply.status, reply.code) == (405, "BAD_REQUEST")
    assert reply.headers["allow"] == "POST"


@pytest.mark.parametrize(
    "garbage",
    [
        b"\x00\x01\x02\x03\r\n\r\n",
        b"GET / HTTP/9.9\r\n\r\n",
        b"POST /v1/transactions HTTP/1.1\r\nHost: x\r\nContent-Length: -1\r\n\r\n",
        b"POST /v1/transactions HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
        b"GET /healthz HTTP/1.1\r\nHost: x\r\n" + b"A: " + b"b" * 9_000 + b"\r\n\r\n",
        b"GET /" + b"a" * 9_000 + b" HTTP/1.1\r\nHost: x\r\n\r\n",
    ],
)
def test_malformed_http_returns_400_and_server_survives(
    harness: NodeApiHarness, garbage: bytes
) -> None:
    with harness.edge.connect() as connection:
        connection.sendall(garbage)
        assert connection.recv(4_096).split(b" ")[1] == b"400"
    assert harness.edge.call("GET", "/healthz").status == 200


def test_plaintext_request_does_not_affect_server(harness: NodeApiHarness) -> None:
    with socket.create_connection(
        ("127.0.0.1", harness.edge.port), timeout=TIMEOUT_S
    ) as connection:
        connection.sendall(b"GET /healthz HTTP/1.1\r\n\r\n")
        assert b"200" not in connection.recv(4_096)
    assert harness.edge.call("GET", "/healthz").status == 200


def test_truncated_body_is_not_submitted(harness: NodeApiHarness, target: Target) -> None:
    submission_count = len(harness.node.submissions)
    with harness.edge.connect() as connection:
        head = (
            f"POST /v1/transactions HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {target.token}\r\n"
        )
        head += "Content-Type: application/json\r\nContent-Length: 100\r\n\r\n"
        connection.sendall(head.encode() + b'{"transactions":["')
    assert harness.edge.call("GET", "/healthz").status == 200
    assert len(harness.node.submissions) == submission_count


# At and over the limits


def test_body_over_size_limit_returns_413(target: Target) -> None:
    text = b'{"transactions":["00"]}'
    max_body = text + b" " * (bounds.BODY_BYTES_MAX - len(text))
    assert target.edge.post(max_body, target.token).code == "MALFORMED"
    oversized_reply = target.edge.post(max_body + b" ", target.token)
    assert (oversized_reply.status, oversized_reply.code) == (413, "OVERSIZED")


def test_json_transaction_count_is_limited(target: Target) -> None:
    document = {"transactions": ["00"] * bounds.REQUEST_TRANSACTIONS_MAX, "wait": "received"}
    reply = target.edge.post(json.dumps(document).encode(), target.token)
    assert reply.status == 200
    assert len(reply.document["results"]) == bounds.REQUEST_TRANSACTIONS_MAX
    document["transactions"] = ["00"] * (bounds.REQUEST_TRANSACTIONS_MAX + 1)
    assert target.edge.post(json.dumps(document).encode(), target.token).code == "BAD_REQUEST"


def test_msgpack_transaction_count_is_limited(harness: NodeApiHarness) -> None:
    token = harness.issuer.token("submit", sub="bulk")
    at_limit = msgpack.encode([1, 0, [b"\x00"] * bounds.REQUEST_TRANSACTIONS_MAX])
    assert harness.edge.post(at_limit, token, MSGPACK).status == 200
    over_limit = msgpack.encode([1, 0, [b"\x00"] * (bounds.REQUEST_TRANSACTIONS_MAX + 1)])
    assert harness.edge.post(over_limit, token, MSGPACK).code == "BAD_REQUEST"


def test_overloaded_node_rejects_bulk_request_before_reading_it(
    harness: NodeApiHarness, target: Target
) -> None:
    """A single payment still gets an individual response, because it may already be pending at this
    node.
    """
    body = msgpack.encode([1, 0, [encode_valid_transfer(target, 703)]])
    submission_count = len(harness.node.submissions)
    harness.node.room = False
    try:
        reply = target.edge.post(body, target.token, MSGPACK)
        assert (reply.status, reply.code) == (429, "OVERLOADED")
        assert "Nothing in this request was accepted" in reply.document["detail"]
        assert int(reply.headers["retry-after"]) >= 1
        assert len(harness.node.submissions) == submission_count
        assert target.edge.submit(target.token, encode_valid_transfer(target, 703)).status == 200
    finally:
        harness.node.room = True
    assert target.edge.post(body, target.token, MSGPACK).status == 200


def test_unpersisted_transaction_is_pending_on_timeout(
    harness: NodeApiHarness, target: Target
) -> None:
    raw = encode_valid_transfer(target, 704)
    harness.node.answers[raw] = Answer("pending", body_id(raw))
    (result,) = target.edge.submit(target.token, raw).document["results"]
    assert result["state"] == "pending"
    rows, bundles = msgpack.decode(
        target.edge.post(msgpack.encode([1, 0, [raw]]), target.token, MSGPACK).body
    )
    assert (rows, bundles) == ([[4, body_id(raw), 0, 0, 0]], [])


def test_maximum_timeout_is_accepted(harness: NodeApiHarness, target: Target) -> None:
    body = b'{"transactions":["00"],"wait":"accepted","timeout_ms":60000}'
    assert target.edge.post(body, target.token).code == "MALFORMED"
    assert harness.node.submissions[-1][1:] == (Wait.ACCEPTED, 2, 60.0)


def test_hex_prefix_and_uppercase_are_accepted(harness: NodeApiHarness, target: Target) -> None:
    body = json.dumps({"transactions": ["0x" + harness.settled.hex().upper()]}).encode()
    assert target.edge.post(body, target.token).document["results"][0]["state"] == "final"
    assert harness.node.submissions[-1][1:] == (Wait.FINAL, 2, bounds.TIMEOUT_MS_DEFAULT / 1000)


# MessagePack submissions


def test_msgpack_response_has_states_and_bundle_per_block(
    harness: NodeApiHarness, target: Target
) -> None:
    raws = [harness.settled, b"\x01", encode_valid_transfer(target, 703), harness.foreign]
    reply = harness.edge.post(
        msgpack.encode([3, 100, raws]), harness.issuer.token("submit"), MSGPACK
    )
    assert reply.headers["content-type"] == MSGPACK
    rows, bundles = msgpack.decode(reply.body)
    assert [row[0] for row in rows] == [3, 0, 1, 3]
    assert [row[1] for row in rows] == [body_id(raw) for raw in raws]
    assert [row[2] for row in rows] == [0, RejectReason.MALFORMED.number, 0, 0]
    assert [(row[3], row[4]) for row in rows] == [(1, 0), (0, 0), (0, 0), (1, 1)]
    (bundle,) = (BUNDLE.decode(encoded) for encoded in bundles)
    assert [item.outcome.index for item in bundle.items] == [0, 1]


# Overload


@pytest.mark.parametrize("reason", [RejectReason.OVERLOADED, RejectReason.QUOTA_SPENT])
def test_overload_returns_429_only_if_nothing_was_accepted(
    harness: NodeApiHarness, target: Target, reason: RejectReason
) -> None:
    raws = [encode_valid_transfer(target, number) for number in (710, 711, 712)]
    harness.node.answers.update({raw: refused_answer(raw, reason) for raw in raws[:2]})
    body = msgpack.encode([1, 0, raws[:2]])
    for reply in (
        harness.edge.submit(target.token, raws[0]),
        harness.edge.submit(target.token, *raws[:2]),
        harness.edge.post(body, target.token, MSGPACK),
    ):
        assert (reply.status, reply.code) == (429, reason.code)
        assert reply.headers["retry-after"] == "1"
        assert "Nothing in this request was accepted" in reply.document["detail"]
        assert reply.document["retryable"] is True
    mixed = harness.edge.submit(target.token, *raws)
    assert mixed.status == 200
    assert [result["state"] for result in mixed.document["results"]] == [
        "refused",
        "refused",
        "received",
    ]
    assert mixed.document["results"][0]["retryable"] is True


def test_node_not_ready_returns_503(harness: NodeApiHarness, target: Target) -> None:
    harness.node.refusal = Refused(RejectReason.NOT_READY)
    try:
        reply = harness.edge.submit(target.token, encode_valid_transfer(target, 713))
    finally:
        harness.node.refusal = None
    assert (reply.status, reply.code) == (503, "NOT_READY")
    assert reply.headers["retry-after"] == "1"


def test_operational_error_reports_unknown_outcome(harness: NodeApiHarness, target: Target) -> None:
    harness.node.refusal = OperationalError("secret disk path")  # type: ignore[assignment]
    try:
        reply = harness.edge.submit(target.token, harness.settled)
    finally:
        harness.node.refusal = None
    assert (reply.status, reply.code) == (503, "UNAVAILABLE")
    assert b"secret" not in reply.body
    assert "outcome is unknown" in reply.document["detail"]


def test_internal_error_returns_500_without_details(
    harness: NodeApiHarness, target: Target
) -> None:
    harness.node.refusal = ZeroDivisionError("secret")  # type: ignore[assignment]
    try:
        reply = harness.edge.submit(target.token, harness.settled)
    finally:
        harness.node.refusal = None
    assert (reply.status, reply.code) == (500, "INTERNAL")
    assert b"secret" not in reply.body


def test_request_quota_is_enforced_per_principal(
    tmp_path: Path,
) -> None:
    with NodeApiHarness(tmp_path, requests_per_s=3) as harness:
        busy_token, other_token = (
            harness.issuer.token("submit", sub="eager"),
            harness.issuer.token("submit", sub="calm"),
        )
        codes = [harness.edge.call("GET", "/v1/status", token=busy_token).status for _ in range(4)]
        assert codes == [200, 200, 200, 429]
        assert harness.edge.call("GET", "/v1/status", token=other_token).status == 200
        assert harness.edge.call("GET", "/healthz").status == 200
        harness.clock.ms += 1_001
        assert harness.edge.call("GET", "/v1/status", token=busy_token).status == 200


def test_exhausted_transaction_quota_rejects_whole_request(tmp_path: Path) -> None:
    with NodeApiHarness(tmp_path) as harness:
        token = harness.issuer.token("submit", sub="bulk")
        full_batch = msgpack.encode([1, 0, [b"\x00"] * 2_000])
        statuses = [harness.edge.post(full_batch, token, MSGPACK).status for _ in range(6)]
        assert statuses == [200] * 5 + [429]
        assert len(harness.node.submissions) == 5


def test_pending_requests_are_limited_per_principal(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bounds, "WAITING_PER_PRINCIPAL_MAX", 2)
    with NodeApiHarness(tmp_path) as harness:
        harness.node.block_event = threading.Event()
        token = harness.issuer.token("submit", sub="slow")
        replies: list[int] = []
        threads = [
            threading.Thread(
                target=lambda: replies.append(harness.edge.submit(token, harness.settled).status)
            )
            for _ in range(2)
        ]
        for thread in threads:
            thread.start()
        wait_until(lambda: len(harness.node.submissions) >= 2)
        third = harness.edge.submit(token, signed_transfer(OWN, OTHER, 720))
        harness.node.block_event.set()
        for thread in threads:
            thread.join()
        assert (third.status, third.code) == (429, "OVERLOADED")
        assert replies == [200, 200]
        assert harness.edge.submit(token, harness.settled).status == 200


def open_authenticated_connection(harness: NodeApiHarness) -> ssl.SSLSocket:
    """Return a connection that has made an authenticated request."""
    connection = harness.edge.connect()
    token = harness.issuer.token("read:own", 2)
    request = f"GET /v1/status HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {token}\r\n\r\n"
    connection.sendall(request.encode())
    assert connection.recv(4_096).startswith(b"HTTP/1.1 200")
    return connection


def test_excess_connection_is_closed_when_all_are_busy(
    tmp_path: Path,
) -> None:
    harness = NodeApiHarness(tmp_path)
    harness.server._connections_max = 2
    with harness:
        busy = [open_authenticated_connection(harness) for _ in range(2)]
        for connection in busy:
            head = "POST /v1/transactions HTTP/1.1\r\nHost: x\r\nContent-Type: application/json\r\n"
            head += f"Authorization: Bearer {harness.issuer.token('submit')}\r\n"
            head += "Expect: 100-continue\r\nContent-Length: 9\r\n\r\n"
            connection.sendall(head.encode())
            assert connection.recv(25) == b"HTTP/1.1 100 Continue\r\n\r\n"
        with contextlib.suppress(ConnectionError):
            assert harness.edge.connect().recv(1) == b""
        for connection in busy:
            connection.close()


def test_idle_anonymous_connections_do_not_block_clients(tmp_path: Path) -> None:
    """Otherwise 14 idle connections per second, each kept for 75 seconds, would fill every slot."""
    harness = NodeApiHarness(tmp_path)
    harness.server._connections_max = 4
    with harness:
        client = open_authenticated_connection(harness)
        anonymous = [harness.edge.connect() for _ in range(6)]
        open_authenticated_connection(harness).close()
        client.sendall(b"GET /healthz HTTP/1.1\r\nHost: x\r\n\r\n")
        assert client.recv(4_096).startswith(b"HTTP/1.1 200"), "it was there before them, and stays"
        for connection in (client, *anonymous):
            connection.close()


def test_burst_of_connections_waits_for_a_busy_server(tmp_path: Path) -> None:
    with NodeApiHarness(tmp_path) as harness, contextlib.ExitStack() as stack:
        address = harness.server._acceptor._listeners[0].getsockname()
        resume = threading.Event()
        stack.callback(resume.set)
        harness._loop.call_soon_threadsafe(resume.wait)
        connections = [
            stack.enter_context(socket.create_connection(address, timeout=TIMEOUT_S))
            for _ in range(300)
        ]
        assert all(connection.getpeername() == address for connection in connections)


def test_slow_headers_close_connection(tmp_path: Path) -> None:
    harness = NodeApiHarness(tmp_path, idle_s=0.2)
    with harness, harness.edge.connect() as connection:
        connection.sendall(b"GET /healthz HTTP/1.1\r\nHost:")
        assert connection.recv(64) == b""


def test_slow_body_returns_408(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bounds, "BODY_READ_S", 0.2)
    with NodeApiHarness(tmp_path) as harness, harness.edge.connect() as connection:
        head = "POST /v1/transactions HTTP/1.1\r\nHost: x\r\nContent-Type: application/json\r\n"
        head += (
            f"Authorization: Bearer {harness.issuer.token('submit')}\r\nContent-Length: 9\r\n\r\n{{"
        )
        connection.sendall(head.encode())
        assert connection.recv(4_096).startswith(b"HTTP/1.1 408")


# Readiness


def test_readiness_requires_recent_block_and_quorum_and_no_halt(tmp_path: Path) -> None:
    with NodeApiHarness(tmp_path) as harness:
        assert harness.edge.call("GET", "/readyz").status == 200
        for changes, expected_text in (
            ({"block_time_ms": NOW_MS - 10_001}, "latest block"),
            ({"peers_up": (1,)}, "2 of 4 members"),
            ({"halted": "fsync failed"}, "halted"),
        ):
            harness.node.current_status = replace(type(harness.node.current_status)(), **changes)
            reply = harness.edge.call("GET", "/readyz")
            assert reply.status == 503
            assert expected_text in reply.document["missing"][0]
        assert harness.edge.call("GET", "/healthz").status == 503
        harness.node.current_status = replace(harness.node.current_status, halted=None)
        assert harness.edge.call("GET", "/healthz").status == 200


def test_diverged_observer_is_not_ready(tmp_path: Path) -> None:
    with NodeApiHarness(tmp_path, observer=True) as harness:
        assert harness.edge.call("GET", "/readyz").status == 200
        harness.audit.divergence = "height 7: another state root"
        reply = harness.edge.call("GET", "/readyz")
        assert reply.status == 503
        assert reply.document["missing"] == [
            "divergence: its operator can find the reason in the node's log"
        ]
        status = harness.edge.call(
            "GET", "/v1/status", token=harness.issuer.token("read:all")
        ).document
        assert status["audit"]["divergence"] == "height 7: another state root"
        assert status["role"] == "observer"
