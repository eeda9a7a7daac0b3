"""Responses that a client does not read stay in the node's memory, so their number and lifetime are
limited.
"""

import threading
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from ssl import SSLSocket

import pytest

from localnet.waiting import TIMEOUT_S, wait_until
from tallystick.node.api.backup import BACKUP_LOCK
from tallystick.node.api.dependencies import DEPENDENCIES
from tallystick.server import bounds
from tests.security.api_harness import FakeLedger, NodeApiHarness

LARGE_BYTES = 16 * 1024 * 1024
"""Larger than the kernel's buffers for one connection."""


class LargeResponseLedger(FakeLedger):
    def read_block_hashes(self, first: int, count: int, /) -> bytes:
        return bytes(LARGE_BYTES)


@pytest.fixture
def validator(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[NodeApiHarness]:
    monkeypatch.setattr(bounds, "ANSWERING_BYTES_PER_PRINCIPAL_MAX", 2 * LARGE_BYTES)
    with NodeApiHarness(tmp_path) as harness:
        harness.node.ledger = LargeResponseLedger(harness.node.ledger.raws)
        yield harness


def send_request(
    harness: NodeApiHarness,
    subject: str,
    path: str = "/v1/history/links?from=1",
    scope: str = "read:own",
) -> SSLSocket:
    """Send a request, wait for the response to start, and stop reading."""
    connection = harness.edge.connect()
    token = harness.issuer.token(scope, 2, sub=subject)
    head = f"GET {path} HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {token}\r\n\r\n"
    connection.sendall(head.encode())
    return connection


def count_connections(harness: NodeApiHarness) -> int:
    server = harness.server._runner.server
    assert server is not None
    return len(server.connections)


def test_client_that_stops_reading_is_disconnected(
    validator: NodeApiHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bounds, "ANSWER_READ_S", 0.2)
    with send_request(validator, "slow") as connection:
        assert connection.recv(12) == b"HTTP/1.1 200"
        wait_until(lambda: not count_connections(validator), "it is still connected")


def test_unread_responses_are_limited_per_principal(validator: NodeApiHarness) -> None:
    connections = [send_request(validator, "slow") for _ in range(3)]
    assert sorted(connection.recv(12) for connection in connections) == [b"HTTP/1.1 200"] * 2 + [
        b"HTTP/1.1 503"
    ]
    token = validator.issuer.token("read:own", 2, sub="another")
    other_reply = validator.edge.call("GET", "/v1/history/links?from=1", token=token)
    assert (other_reply.status, other_reply.body) == (200, bytes(LARGE_BYTES))
    for connection in connections:
        connection.close()


def test_stalled_backup_times_out_and_frees_lock(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bounds, "ANSWER_READ_S", 0.2)
    harness = NodeApiHarness(tmp_path)
    rows = [[(b"B" + bytes([number]) * 8, bytes(LARGE_BYTES // 32))] for number in range(32)]
    resume = threading.Event()

    def ledger_rows() -> Iterator[list[tuple[bytes, bytes]]]:
        """Delay the rest of the backup, and so its read timeout, until the test has seen it
        start.
        """
        yield [(b"A", b"")]
        resume.wait(TIMEOUT_S)
        yield from rows

    harness.app[DEPENDENCIES] = replace(harness.parts, ledger_rows=ledger_rows)
    path, token = "/v1/operations/backup", harness.issuer.token("operate")
    with harness, send_request(harness, "slow", path, "operate") as connection:
        assert connection.recv(12) == b"HTTP/1.1 200"
        assert harness.edge.call("GET", path, token=token).status == 429
        resume.set()
        wait_until(
            lambda: not harness.app[BACKUP_LOCK].locked(), "the first one is still under way"
        )
        monkeypatch.undo()
        assert harness.edge.call("GET", path, token=token).status == 200
