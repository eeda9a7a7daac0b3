"""A client with one token cannot fill a node's memory with request bodies that never end."""

import json
import socket
import ssl
import threading
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from localnet.waiting import TIMEOUT_S, wait_until
from tallystick.node.api.submission import JSON, MSGPACK
from tallystick.server import bounds
from tests.security.api_harness import OTHER, OWN, NodeApiHarness, signed_transfer

BODY_BYTES = bounds.BODY_BYTES_MAX
CONCURRENT_BODIES_MAX = bounds.READING_BYTES_PER_PRINCIPAL_MAX // BODY_BYTES


@pytest.fixture
def validator(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[NodeApiHarness]:
    monkeypatch.setattr(bounds, "BODY_READ_S", 600.0)  # no body read times out
    with NodeApiHarness(tmp_path) as harness:
        yield harness


def start_incomplete_submission(
    harness: NodeApiHarness,
    token: str,
    framing: str = f"Content-Length: {BODY_BYTES}",
    kind: str = JSON,
) -> ssl.SSLSocket:
    """Start a submission and leave its body incomplete."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    tcp_socket = socket.create_connection(("127.0.0.1", harness.edge.port), timeout=TIMEOUT_S)
    connection = context.wrap_socket(tcp_socket)
    head = (
        f"POST /v1/transactions HTTP/1.1\r\nHost: node\r\nAuthorization: Bearer {token}\r\n"
        f"Content-Type: {kind}\r\n{framing}\r\n\r\n"
    )
    connection.sendall(head.encode())
    return connection


def collect_responses(connections: list[ssl.SSLSocket]) -> list[bytes]:
    """Return the start of each response received so far, and remove those connections from the
    list.
    """
    responses = []
    for connection in connections[:]:
        connection.setblocking(False)
        with suppress(ssl.SSLWantReadError):
            responses.append(connection.recv(12))
            connections.remove(connection)
            connection.close()
    return responses


@pytest.mark.parametrize("framing", [f"Content-Length: {BODY_BYTES}", "Transfer-Encoding: chunked"])
def test_incomplete_bodies_are_limited_per_principal(
    validator: NodeApiHarness, framing: str
) -> None:
    greedy_token = validator.issuer.token("submit", 2, sub="greedy")
    other_token = validator.issuer.token("submit", 3, sub="fair")
    connections = [
        start_incomplete_submission(validator, greedy_token, framing)
        for _ in range(CONCURRENT_BODIES_MAX + 1)
    ]
    refused = wait_until(lambda: collect_responses(connections), "no submission was refused")
    # Another principal is still served. The greedy one is served again once the node sees its
    # connections close.
    assert validator.edge.submit(other_token, signed_transfer(OTHER, OWN, 5)).status == 200
    assert refused + collect_responses(connections) == [b"HTTP/1.1 429"], "the others are read on"
    for connection in connections:
        connection.close()
    wait_until(lambda: validator.edge.post(b"{}", greedy_token).status == 400, "still refused")


def test_bodies_awaiting_response_count_towards_limit(validator: NodeApiHarness) -> None:
    """While nothing becomes final, each submission waits for up to a minute and keeps its body in
    memory.
    """
    validator.node.block_event = threading.Event()
    greedy_token = validator.issuer.token("submit", 2, sub="greedy")
    body = json.dumps({"transactions": [validator.settled.hex()]}).encode().ljust(BODY_BYTES)
    statuses: list[int] = []
    threads = [
        threading.Thread(
            target=lambda: statuses.append(validator.edge.post(body, greedy_token).status)
        )
        for _ in range(CONCURRENT_BODIES_MAX)
    ]
    for thread in threads:
        thread.start()
    wait_until(lambda: len(validator.node.submissions) >= CONCURRENT_BODIES_MAX)
    extra_connection = start_incomplete_submission(validator, greedy_token)
    try:
        assert extra_connection.recv(12) == b"HTTP/1.1 429"
    finally:
        extra_connection.close()
        validator.node.block_event.set()
        for thread in threads:
            thread.join()
    assert statuses == [200] * CONCURRENT_BODIES_MAX


def test_overloaded_node_refuses_bulk_request_before_reading_body(
    validator: NodeApiHarness,
) -> None:
    token = validator.issuer.token("submit", 2, sub="flood")
    validator.node.room = False
    connection = start_incomplete_submission(validator, token, kind=MSGPACK)
    assert connection.recv(12) == b"HTTP/1.1 429"
    connection.close()
