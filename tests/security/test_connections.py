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
from tests.security.edge import Reply
from tests.security.stage import Stage


@pytest.fixture(scope="module")
def stage(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Stage]:
    with Stage(tmp_path_factory.mktemp("stage")) as stage:
        yield stage


def ask(connection: ssl.SSLSocket, token: str, path: str = "/v1/status") -> bytes:
    head = f"GET {path} HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {token}\r\n\r\n"
    connection.sendall(head.encode())
    return connection.recv(12)


def raw(stage: Stage, request: bytes) -> Reply:
    """Send raw bytes and return the complete response."""
    with stage.edge.connect() as bare:
        bare.sendall(request)
        data = b""
        while part := bare.recv(65_536):
            data += part
    head, _, body = data.partition(b"\r\n\r\n")
    first, *lines = head.decode().split("\r\n")
    headers = dict(line.lower().split(": ", 1) for line in lines)
    return Reply(int(first.split()[1]), headers, body)


# Connection slots


def test_idle_connections_of_one_client_shut_nobody_out(tmp_path: Path) -> None:
    stage = Stage(tmp_path)
    stage.server._connections_max = 6
    with stage:
        greedy = stage.issuer.token("read:own", 2, sub="greedy")
        calm = stage.issuer.token("read:own", 3, sub="calm")
        first = stage.edge.connect()
        assert ask(first, calm) == b"HTTP/1.1 200"
        opened = []
        for _ in range(12):
            opened.append(stage.edge.connect())
            assert ask(opened[-1], greedy) == b"HTTP/1.1 200"
        for _ in range(3):
            with stage.edge.connect() as one_more:
                assert ask(one_more, calm) == b"HTTP/1.1 200"
        # A client with only one connection keeps it, even though it has been idle the longest.
        first.recv(65_536)
        assert ask(first, calm) == b"HTTP/1.1 200"
        for each in (first, *opened):
            each.close()


def test_requests_under_way_have_a_bound_for_each_principal(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Busy connections are never evicted, so no principal may occupy all of them."""
    monkeypatch.setattr(bounds, "REQUESTS_PER_PRINCIPAL_MAX", 2)
    with Stage(tmp_path) as stage:
        greedy, calm = (
            stage.issuer.token("submit", sub="greedy"),
            stage.issuer.token("submit", sub="calm"),
        )
        opened = [stage.edge.connect() for _ in range(2)]
        for each in opened:
            head = (
                f"POST /v1/transactions HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {greedy}\r\n"
            )
            head += "Content-Type: application/json\r\nExpect: 100-continue\r\nContent-Length: 9\r\n\r\n"
            each.sendall(head.encode())
            assert each.recv(25) == b"HTTP/1.1 100 Continue\r\n\r\n"
        over = stage.edge.call("GET", "/v1/status", token=greedy)
        assert (over.status, over.code) == (429, "OVERLOADED")
        assert stage.edge.call("GET", "/v1/status", token=calm).status == 200
        for each in opened:
            each.close()


# Client disconnects


def test_a_client_that_leaves_in_the_middle_is_no_failure_of_ours(tmp_path: Path) -> None:
    with Stage(tmp_path) as stage, structlog.testing.capture_logs() as lines:
        token = stage.issuer.token("submit")
        for _ in range(3):
            with stage.edge.connect() as bare:
                head = f"POST /v1/transactions HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {token}\r\n"
                head += "Content-Type: application/json\r\nExpect: 100-continue\r\nContent-Length: 9\r\n\r\n"
                bare.sendall(head.encode())
                assert bare.recv(25) == b"HTTP/1.1 100 Continue\r\n\r\n"
                bare.sendall(b"{")
        reader = stage.issuer.token("read:all")
        metrics = ""
        while 'route="submit",status="499"} 3.0' not in metrics:
            metrics = stage.edge.call("GET", "/metrics", token=reader).body.decode()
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
def test_every_error_is_a_problem_document(
    stage: Stage, request_: bytes, status: int, word: str
) -> None:
    reply = raw(stage, request_)
    assert reply.status == status
    assert reply.headers["content-type"] == "application/problem+json"
    assert (reply.headers["server"], reply.headers["cache-control"]) == ("tallystick", "no-store")
    assert word in reply.document["detail"]
    assert (reply.document["status"], reply.document["retryable"]) == (status, False)
    assert reply.headers["x-request-id"] == reply.document["request_id"]
    assert SECRET not in reply.body, "nothing that was sent is repeated"


# Request ids


def test_a_request_id_goes_from_the_client_through_the_log_to_the_answer(stage: Stage) -> None:
    headers = {"X-Request-Id": "shop-7.A_1"}
    stage.node.refusal = ZeroDivisionError("ours")  # type: ignore[assignment]
    processors = [structlog.contextvars.merge_contextvars]
    try:
        with structlog.testing.capture_logs(processors=processors) as lines:
            body = json.dumps({"transactions": ["00"]}).encode()
            token = stage.issuer.token("submit")
            sent = headers | {"Content-Type": "application/json"}
            reply = stage.edge.call("POST", "/v1/transactions", body, token, sent)
    finally:
        stage.node.refusal = None
    assert reply.status == 500
    assert (reply.headers["x-request-id"], reply.document["request_id"]) == ("shop-7.A_1",) * 2
    (failure,) = (line for line in lines if line["event"] == "failure")
    assert failure["request_id"] == "shop-7.A_1"
    assert (
        stage.edge.call("GET", "/healthz", headers=headers).headers["x-request-id"] == "shop-7.A_1"
    )


@pytest.mark.parametrize("wanted", ["", "a" * 65, "a b", "a,b", '{"a"}', "é"])
def test_an_id_that_is_no_plain_word_is_replaced(stage: Stage, wanted: str) -> None:
    seen = set()
    for _ in range(2):
        reply = stage.edge.call("GET", "/healthz", headers={"X-Request-Id": wanted})
        assert re.fullmatch("[0-9a-f]{16}", reply.headers["x-request-id"])
        seen.add(reply.headers["x-request-id"])
    assert len(seen) == 2
    longest = {"X-Request-Id": "a" * 64}
    assert stage.edge.call("GET", "/healthz", headers=longest).headers["x-request-id"] == "a" * 64


# HEAD and formats


def test_head_works_where_get_does_and_nowhere_else(stage: Stage) -> None:
    token = stage.issuer.token("read:all operate")
    for path in ("/healthz", "/metrics", "/v1/status", "/v1/blocks/1", "/v1/operations/backup"):
        head, got = (stage.edge.call(method, path, token=token) for method in ("HEAD", "GET"))
        assert (head.status, head.body) == (got.status, b"") == (200, b"")
        assert head.headers["content-type"] == got.headers["content-type"]
    assert stage.edge.call("HEAD", "/v1/status").status == 401
    post = stage.edge.call("HEAD", "/v1/transactions", token=token)
    assert (post.status, post.headers["allow"]) == (405, "POST")
    other = stage.edge.call("DELETE", "/v1/status", token=token)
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
def test_metrics_come_in_the_format_that_is_accepted(
    stage: Stage, accept: str | None, kind: str, end: bytes
) -> None:
    headers = {} if accept is None else {"Accept": accept}
    reply = stage.edge.call(
        "GET", "/metrics", token=stage.issuer.token("read:all"), headers=headers
    )
    assert reply.headers["content-type"].startswith(kind)
    assert reply.body.endswith(end)
    assert b"tallystick_height 1.0" in reply.body


# Listen addresses


def test_the_address_of_everything_is_reached_by_both_families(tmp_path: Path) -> None:
    if not socket.has_dualstack_ipv6():
        pytest.skip("this system has no IPv6")
    with Stage(tmp_path, host="::") as stage:
        for address in ("127.0.0.1", "::1"):
            edge = type(stage.edge)(address, stage.edge.port, stage.certificate)
            assert edge.call("GET", "/healthz").status == 200
