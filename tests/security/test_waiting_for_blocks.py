"""Clients can long-poll a node for the next block, which costs the node no work until the block
arrives.
"""

import time
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

import msgspec
import pytest

from tallystick.node.api.app import make_app
from tallystick.node.api.block_feed import WAITING
from tallystick.node.api.routes import ROUTES
from tallystick.node.runtime.event_loop import FinalBlockNotifier
from tallystick.server import bounds
from tallystick.server.http.https_server import ApiServer
from tests.security.edge import Reply
from tests.security.stage import Stage

PATH = f"/v1/blocks?from=2&wait_ms={bounds.BLOCK_WAIT_MS_MAX}"


class Waiting(Stage):
    """A server whose next block arrives when the test triggers it."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        self.arrivals = FinalBlockNotifier()
        self.app = make_app(replace(self.parts, arrivals=self.arrivals), ROUTES)
        self.server = ApiServer(self.app, self.context)

    def block(self, height: int) -> None:
        """Make the block at `height` final and wake the waiting requests."""
        self.node.ledger.height = height
        self._loop.call_soon_threadsafe(self.arrivals.wake)

    def asked(self, threads: ThreadPoolExecutor, count: int = 1) -> "list[Future[Reply]]":
        """Start `count` long-poll requests and return once all of them are waiting."""
        token = self.issuer.token("read:all")
        futures = [threads.submit(self.edge.call, "GET", PATH, token=token) for _ in range(count)]
        while len(self.app[WAITING]) < count:
            time.sleep(0.001)
        return futures


@pytest.fixture
def stage(tmp_path: Path) -> Iterator[Waiting]:
    with Waiting(tmp_path) as stage:
        yield stage


def test_all_who_wait_are_woken_by_the_block_that_they_wait_for(stage: Waiting) -> None:
    with ThreadPoolExecutor(5) as threads:
        futures = stage.asked(threads, 5)
        stage.block(1)  # an older block wakes them, but they keep waiting
        stage.block(2)
        replies = [future.result() for future in futures]
    assert [reply.status for reply in replies] == [200] * 5
    assert {msgspec.msgpack.decode(reply.body)[0] for reply in replies} == {2}
    assert not stage.app[WAITING]


def test_who_waits_has_an_answer_before_the_server_stops(tmp_path: Path) -> None:
    with ThreadPoolExecutor(1) as threads:
        with Waiting(tmp_path) as stage:
            (future,) = stage.asked(threads)
        assert msgspec.msgpack.decode(future.result().body) == [1, None]


def test_when_the_time_is_over_the_answer_is_that_there_is_none(stage: Waiting) -> None:
    token = stage.issuer.token("read:all")
    reply = stage.edge.call("GET", "/v1/blocks?from=2&wait_ms=1", token=token)
    assert (reply.status, msgspec.msgpack.decode(reply.body)) == (200, [1, None])
