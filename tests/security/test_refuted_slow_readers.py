"""Responses that a client does not read stay in the node's memory, so their number and lifetime are
limited.
"""

import threading
import time
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from ssl import SSLSocket

import pytest

from tallystick.node.api.backup import BACKING_UP
from tallystick.node.api.dependencies import PARTS
from tallystick.server import bounds
from tests.security.stage import FakeLedger, Stage

LARGE = 16 * 1024 * 1024
"""Larger than the kernel's buffers for one connection."""


class Talkative(FakeLedger):
    def links(self, first: int, count: int, /) -> bytes:
        return bytes(LARGE)


@pytest.fixture
def member(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Stage]:
    monkeypatch.setattr(bounds, "ANSWERING_BYTES_PER_PRINCIPAL_MAX", 2 * LARGE)
    with Stage(tmp_path) as stage:
        stage.node.ledger = Talkative(stage.node.ledger.raws)
        yield stage


def ask(
    stage: Stage, subject: str, path: str = "/v1/history/links?from=1", scope: str = "read:own"
) -> SSLSocket:
    """Send a request, wait for the response to start, and stop reading."""
    connection = stage.edge.connect()
    token = stage.issuer.token(scope, 2, sub=subject)
    head = f"GET {path} HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {token}\r\n\r\n"
    connection.sendall(head.encode())
    return connection


def connections(stage: Stage) -> int:
    server = stage.server._runner.server
    assert server is not None
    return len(server.connections)


def test_a_client_that_does_not_read_its_answer_is_cut_off(
    member: Stage, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bounds, "ANSWER_READ_S", 0.2)
    with ask(member, "slow") as slow:
        assert slow.recv(12) == b"HTTP/1.1 200"
        latest_s = time.monotonic() + 120
        while connections(member):
            assert time.monotonic() < latest_s, "it is still connected"
            time.sleep(0.01)


def test_answers_under_way_have_a_bound_for_each_principal(member: Stage) -> None:
    slow = [ask(member, "slow") for _ in range(3)]
    assert sorted(each.recv(12) for each in slow) == [b"HTTP/1.1 200"] * 2 + [b"HTTP/1.1 503"]
    token = member.issuer.token("read:own", 2, sub="another")
    fair = member.edge.call("GET", "/v1/history/links?from=1", token=token)
    assert (fair.status, fair.body) == (200, bytes(LARGE))
    for each in slow:
        each.close()


def test_a_backup_that_nobody_reads_on_lets_the_next_one_begin(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bounds, "ANSWER_READ_S", 0.2)
    stage = Stage(tmp_path)
    rows = [[(b"B" + bytes([number]) * 8, bytes(LARGE // 32))] for number in range(32)]
    go_on = threading.Event()

    def ledger_rows() -> Iterator[list[tuple[bytes, bytes]]]:
        """Delay the rest of the backup, and so its read timeout, until the test has seen it
        start.
        """
        yield [(b"A", b"")]
        go_on.wait(120)
        yield from rows

    stage.app[PARTS] = replace(stage.parts, ledger_rows=ledger_rows)
    path, token = "/v1/operations/backup", stage.issuer.token("operate")
    with stage, ask(stage, "slow", path, "operate") as slow:
        assert slow.recv(12) == b"HTTP/1.1 200"
        assert stage.edge.call("GET", path, token=token).status == 429
        go_on.set()
        latest_s = time.monotonic() + 120
        while stage.app[BACKING_UP].locked():
            assert time.monotonic() < latest_s, "the first one is still under way"
            time.sleep(0.01)
        monkeypatch.undo()
        assert stage.edge.call("GET", path, token=token).status == 200
