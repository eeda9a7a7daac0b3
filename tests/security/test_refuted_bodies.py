"""A client with one token cannot fill a node's memory with request bodies that never end."""

import json
import socket
import ssl
import threading
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from tallystick.node.api.submission import JSON, MSGPACK
from tallystick.server import bounds
from tests.security.stage import OTHER, OWN, Stage, transfer_of

LARGEST = bounds.BODY_BYTES_MAX
AT_ONCE = bounds.READING_BYTES_PER_PRINCIPAL_MAX // LARGEST


@pytest.fixture
def member(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Stage]:
    monkeypatch.setattr(bounds, "BODY_READ_S", 600.0)  # no body read times out
    with Stage(tmp_path) as stage:
        yield stage


def begin(
    stage: Stage, token: str, framing: str = f"Content-Length: {LARGEST}", kind: str = JSON
) -> ssl.SSLSocket:
    """Start a submission and leave its body incomplete."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    bare = socket.create_connection(("127.0.0.1", stage.edge.port), timeout=60)
    connection = context.wrap_socket(bare)
    head = (
        f"POST /v1/transactions HTTP/1.1\r\nHost: node\r\nAuthorization: Bearer {token}\r\n"
        f"Content-Type: {kind}\r\n{framing}\r\n\r\n"
    )
    connection.sendall(head.encode())
    return connection


def answers(opened: list[ssl.SSLSocket]) -> list[bytes]:
    """Return the start of each response received so far, and remove those connections from the
    list.
    """
    found = []
    for connection in opened[:]:
        connection.setblocking(False)
        with suppress(ssl.SSLWantReadError):
            found.append(connection.recv(12))
            opened.remove(connection)
            connection.close()
    return found


@pytest.mark.parametrize("framing", [f"Content-Length: {LARGEST}", "Transfer-Encoding: chunked"])
def test_bodies_under_way_have_a_bound_for_each_principal(member: Stage, framing: str) -> None:
    greedy = member.issuer.token("submit", 2, sub="greedy")
    fair = member.issuer.token("submit", 3, sub="fair")
    opened = [begin(member, greedy, framing) for _ in range(AT_ONCE + 1)]
    while not (refused := answers(opened)):
        threading.Event().wait(0.001)
    # Another principal is still served. The greedy one is served again once the node sees its
    # connections close.
    assert member.edge.submit(fair, transfer_of(OTHER, OWN, 5)).status == 200
    assert refused + answers(opened) == [b"HTTP/1.1 429"], "the others are read on"
    for connection in opened:
        connection.close()
    while (last := member.edge.post(b"{}", greedy)).status == 429:
        threading.Event().wait(0.001)
    assert last.status == 400


def test_bodies_that_wait_for_their_answer_count_as_well(member: Stage) -> None:
    """While nothing becomes final, each submission waits for up to a minute and keeps its body in
    memory.
    """
    member.node.hold = threading.Event()
    greedy = member.issuer.token("submit", 2, sub="greedy")
    body = json.dumps({"transactions": [member.settled.hex()]}).encode().ljust(LARGEST)
    statuses: list[int] = []
    crowd = [
        threading.Thread(target=lambda: statuses.append(member.edge.post(body, greedy).status))
        for _ in range(AT_ONCE)
    ]
    for each in crowd:
        each.start()
    while len(member.node.seen) < AT_ONCE:
        threading.Event().wait(0.001)
    one_more = begin(member, greedy)
    try:
        assert one_more.recv(12) == b"HTTP/1.1 429"
    finally:
        one_more.close()
        member.node.hold.set()
        for each in crowd:
            each.join()
    assert statuses == [200] * AT_ONCE


def test_a_full_node_answers_bulk_before_its_body_has_come(member: Stage) -> None:
    token = member.issuer.token("submit", 2, sub="flood")
    member.node.room = False
    flood = begin(member, token, kind=MSGPACK)
    assert flood.recv(12) == b"HTTP/1.1 429"
    flood.close()
