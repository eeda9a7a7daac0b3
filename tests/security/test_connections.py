"""Connection handling for all callers: slots, disconnects, errors before routing, request ids and
HEAD.
"""

import json
import re
import socket
import ssl
from collections.abc import Iterator
from pathlib import Path

import pytest
import structlog

from tallystick.server import bounds
from tests.security.api_harness import NodeApiHarness
from tests.security.raw_client import Reply


@pytest.fixture(scope="module")
def harness(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeApiHarness]:
    with NodeApiHarness(tmp_path_factory.mktemp("node")) as harness:
        yield harness


def get_status_line(connection: ssl.SSLSocket, token: str, path: str = "/v1/status") -> bytes:
    head = f"GET {path} HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {token}\r\n\r\n"
    connection.sendall(head.encode())
    return connection.recv(12)


def send_raw_request(harness: NodeApiHarness, request: bytes) -> Reply:
    """Send raw bytes and return the complete response."""
    with harness.edge.connect() as connection:
        connection.sendall(request)
        data = b""
        while part := connection.recv(65_536):
            data += part
    head, _, body = data.partition(b"\r\n\r\n")
    status_line, *lines = head.decode().split("\r\n")
    headers = dict(line.lower().split(": ", 1) for line in lines)
    return Reply(int(status_line.split()[1]), headers, body)


# Connection slots


def test_idle_connections_do_not_lock_out_other_clients(tmp_path: Path) -> None:
    harness = NodeApiHarness(tmp_path)
    harness.server._connections_max = 6
    with harness:
        greedy_token = harness.issuer.token("read:own", 2, sub="greedy")
        other_token = harness.issuer.token("read:own", 3, sub="calm")
        first = harness.edge.connect()
        assert get_status_line(first, other_token) == b"HTTP/1.1 200"
        connections = []
        for _ in range(12):
            connections.append(harness.edge.connect())
            assert get_status_line(connections[-1], greedy_token) == b"HTTP/1.1 200"
        for _ in range(3):
            with harness.edge.connect() as extra:
                assert get_status_line(extra, other_token) == b"HTTP/1.1 200"
        # A client with only one connection keeps it, even though it has been idle the longest.
        first.recv(65_536)
        assert get_status_line(first, other_token) == b"HTTP/1.1 200"
        for connection in (first, *connections):
            connection.close()


def test_in_flight_requests_are_limited_per_principal(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Busy connections are never evicted, so no principal may occupy all of them."""
    monkeypatch.setattr(bounds, "REQUESTS_PER_PRINCIPAL_MAX", 2)
    with NodeApiHarness(tmp_path) as harness:
        greedy_token, other_token = (
            harness.issuer.token("submit", sub="greedy"),
            harness.issuer.token("submit", sub="calm"),
        )
        connections = [harness.edge.connect() for _ in range(2)]
        for connection in connections:
            head = f"POST /v1/transactions HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {greedy_token}\r\n"
            head += "Content-Type: application/json\r\nExpect: 100-continue\r\nContent-Length: 9\r\n\r\n"
            connection.sendall(head.encode())
            assert connection.recv(25) == b"HTTP/1.1 100 Continue\r\n\r\n"
        excess_reply = harness.edge.call("GET", "/v1/status", token=greedy_token)
        assert (excess_reply.status, excess_reply.code) == (429, "OVERLOADED")
        assert harness.edge.call("GET", "/v1/status", token=other_token).status == 200
        for connection in connections:
            connection.close()


# Client disconnects


def test_client_disconnect_is_not_logged_as_server_error(tmp_path: Path) -> None:
    with NodeApiHarness(tmp_path) as harness, structlog.testing.capture_logs() as lines:
        token = harness.issuer.token("submit")
        for _ in range(3):
            with harness.edge.connect() as connection:
                head = f"POST /v1/transactions HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {token}\r\n"
                head += "Content-Type: application/json\r\nExpect: 100-continue\r\nContent-Length: 9\r\n\r\n"
                connection.sendall(head.encode())
                assert connection.recv(25) == b"HTTP/1.1 100 Continue\r\n\r\n"
                connection.sendall(b"{")
        reader = harness.issuer.token("read:all")
        metrics = ""
        while 'route="submit",status="499"} 3.0' not in metrics:
            metrics = harness.edge.call("GET", "/metrics", token=reader).body.decode()
    assert set(re.findall(r'requests_total{.*status="500"} (.*)', metrics)) == {"0.0"}
    assert {line["log_level"] for line in lines} <= {"debug"}


# Errors before routing

HEAD = b"GET /healthz HTTP/1.1\r\nHost: x\r\n"
SECRET = b"a" * 9_000


@pytest.mark.parametrize(
    ("request_", "status", "word"),
    [
        (HEAD + b"Cookie: " + SECRET + b"\r\n\r\n", 400, "longer than 8190 bytes"),
        (b"GET /" + SECRET + b" HTTP/1.1\r\nHost: x\r\n\r\n", 400, "longer than 8190 bytes"),
        (
            HEAD + b"".join(b"X-%d: a\r\n" % n for n in range(2_000)) + b"\r\n",
            400,
            "not valid HTTP/1.1",
        ),
        (HEAD + b"Bad Header: x\r\n\r\n", 400, "not valid HTTP/1.1"),
        (b"\x16\x03\x01\r\n\r\n", 400, "not valid HTTP/1.1"),
        (HEAD + b"Connection: close\r\nExpect: a miracle\r\n\r\n", 417, "Expectation Failed"),
        (
            b"GET /x HTTP/1.1\r\nHost: x\r\nConnection: close\r\nExpect: y\r\n\r\n",
            417,
            "Expectation",
        ),
        (
            b"PUT /healthz HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n",
            405,
            "does not support the request method",
        ),
        (b"GET /x HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n", 404, "no such path"),
    ],
)
def test_errors_before_routing_return_problem_documents(
    harness: NodeApiHarness, request_: bytes, status: int, word: str
) -> None:
    reply = send_raw_request(harness, request_)
    assert reply.status == status
    assert reply.headers["content-type"] == "application/problem+json"
    assert (reply.headers["server"], reply.headers["cache-control"]) == ("tallystick", "no-store")
    assert word in reply.document["detail"]
    assert (reply.document["status"], reply.document["retryable"]) == (status, False)
    assert reply.headers["x-request-id"] == reply.document["request_id"]
    assert SECRET not in reply.body, "nothing that was sent is repeated"


# Request ids


def test_request_id_propagates_to_log_and_response(harness: NodeApiHarness) -> None:
    headers = {"X-Request-Id": "shop-7.A_1"}
    harness.node.refusal = ZeroDivisionError("ours")  # type: ignore[assignment]
    processors = [structlog.contextvars.merge_contextvars]
    try:
        with structlog.testing.capture_logs(processors=processors) as lines:
            body = json.dumps({"transactions": ["00"]}).encode()
            token = harness.issuer.token("submit")
            request_headers = headers | {"Content-Type": "application/json"}
            reply = harness.edge.call("POST", "/v1/transactions", body, token, request_headers)
    finally:
        harness.node.refusal = None
    assert reply.status == 500
    assert (reply.headers["x-request-id"], reply.document["request_id"]) == ("shop-7.A_1",) * 2
    (failure,) = (line for line in lines if line["event"] == "failure")
    assert failure["request_id"] == "shop-7.A_1"
    assert (
        harness.edge.call("GET", "/healthz", headers=headers).headers["x-request-id"]
        == "shop-7.A_1"
    )


@pytest.mark.parametrize("wanted", ["", "a" * 65, "a b", "a,b", '{"a"}', "é"])
def test_invalid_request_id_is_replaced(harness: NodeApiHarness, wanted: str) -> None:
    generated_ids = set()
    for _ in range(2):
        reply = harness.edge.call("GET", "/healthz", headers={"X-Request-Id": wanted})
        assert re.fullmatch("[0-9a-f]{16}", reply.headers["x-request-id"])
        generated_ids.add(reply.headers["x-request-id"])
    assert len(generated_ids) == 2
    longest = {"X-Request-Id": "a" * 64}
    assert harness.edge.call("GET", "/healthz", headers=longest).headers["x-request-id"] == "a" * 64


# HEAD and formats


def test_head_is_allowed_only_on_get_routes(harness: NodeApiHarness) -> None:
    token = harness.issuer.token("read:all operate")
    for path in ("/healthz", "/metrics", "/v1/status", "/v1/blocks/1", "/v1/operations/backup"):
        head, get = (harness.edge.call(method, path, token=token) for method in ("HEAD", "GET"))
        assert (head.status, head.body) == (get.status, b"") == (200, b"")
        assert head.headers["content-type"] == get.headers["content-type"]
    assert harness.edge.call("HEAD", "/v1/status").status == 401
    post = harness.edge.call("HEAD", "/v1/transactions", token=token)
    assert (post.status, post.headers["allow"]) == (405, "POST")
    other = harness.edge.call("DELETE", "/v1/status", token=token)
    assert (other.status, other.headers["allow"]) == (405, "GET, HEAD")


@pytest.mark.parametrize(
    ("accept", "kind", "end"),
    [
        (None, "text/plain; version=0.0.4", b"\n"),
        ("text/plain;version=0.0.4", "text/plain; version=0.0.4", b"\n"),
        ("*/*", "text/plain; version=0.0.4", b"\n"),
        (
            "application/openmetrics-text",
            "application/openmetrics-text; version=1.0.0",
            b"\n# EOF\n",
        ),
        (
            "application/openmetrics-text;version=1.0.0;q=0.6,*/*;q=0.1",
            "application/openmetrics-text",
            b"# EOF\n",
        ),
        ("application/openmetrics-text;q=0.3,text/plain;q=0.5", "text/plain", b"\n"),
        ("application/openmetrics-text;q=0, ;;,=;q=x", "text/plain", b"\n"),
    ],
)
def test_metrics_format_follows_accept_header(
    harness: NodeApiHarness, accept: str | None, kind: str, end: bytes
) -> None:
    headers = {} if accept is None else {"Accept": accept}
    reply = harness.edge.call(
        "GET", "/metrics", token=harness.issuer.token("read:all"), headers=headers
    )
    assert reply.headers["content-type"].startswith(kind)
    assert reply.body.endswith(end)
    assert b"tallystick_height 1.0" in reply.body


# Listen addresses


def test_wildcard_address_accepts_ipv4_and_ipv6(tmp_path: Path) -> None:
    if not socket.has_dualstack_ipv6():
        pytest.skip("this system has no IPv6")
    with NodeApiHarness(tmp_path, host="::") as harness:
        for address in ("127.0.0.1", "::1"):
            edge = type(harness.edge)(address, harness.edge.port, harness.certificate)
            assert edge.call("GET", "/healthz").status == 200
