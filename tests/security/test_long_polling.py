"""Clients can long-poll a node for the next block, which costs the node no work until the block
arrives.
"""

from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

import msgspec
import pytest

from localnet.waiting import wait_until
from tallystick.node.api.app import make_app
from tallystick.node.api.block_feed import LONG_POLLS
from tallystick.node.api.routes import ROUTES
from tallystick.node.runtime.event_loop import FinalBlockNotifier
from tallystick.server import bounds
from tallystick.server.http.https_server import ApiServer
from tests.security.api_harness import NodeApiHarness
from tests.security.raw_client import Reply

PATH = f"/v1/blocks?from=2&wait_ms={bounds.BLOCK_WAIT_MS_MAX}"


class LongPollHarness(NodeApiHarness):
    """A server whose next block arrives when the test triggers it."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        self.arrivals = FinalBlockNotifier()
        self.app = make_app(replace(self.parts, arrivals=self.arrivals), ROUTES)
        self.server = ApiServer(self.app, self.context)

    def block(self, height: int) -> None:
        """Make the block at `height` final and wake the waiting requests."""
        self.node.ledger.height = height
        self._loop.call_soon_threadsafe(self.arrivals.notify)

    def start_long_polls(
        self, threads: ThreadPoolExecutor, count: int = 1
    ) -> "list[Future[Reply]]":
        """Start `count` long-poll requests and return once all of them are waiting."""
        token = self.issuer.token("read:all")
        futures = [threads.submit(self.edge.call, "GET", PATH, token=token) for _ in range(count)]
        wait_until(lambda: len(self.app[LONG_POLLS]) >= count)
        return futures


@pytest.fixture
def api(tmp_path: Path) -> Iterator[LongPollHarness]:
    with LongPollHarness(tmp_path) as harness:
        yield harness


def test_new_block_wakes_all_long_polls(api: LongPollHarness) -> None:
    with ThreadPoolExecutor(5) as threads:
        futures = api.start_long_polls(threads, 5)
        api.block(1)  # an older block wakes them, but they keep waiting
        api.block(2)
        responses = [future.result() for future in futures]
    assert [response.status for response in responses] == [200] * 5
    assert {msgspec.msgpack.decode(response.body)[0] for response in responses} == {2}
    assert not api.app[LONG_POLLS]


def test_long_poll_is_answered_on_shutdown(tmp_path: Path) -> None:
    with ThreadPoolExecutor(1) as threads:
        with LongPollHarness(tmp_path) as api:
            (future,) = api.start_long_polls(threads)
        assert msgspec.msgpack.decode(future.result().body) == [1, None]


def test_long_poll_timeout_returns_no_block(api: LongPollHarness) -> None:
    token = api.issuer.token("read:all")
    response = api.edge.call("GET", "/v1/blocks?from=2&wait_ms=1", token=token)
    assert (response.status, msgspec.msgpack.decode(response.body)) == (200, [1, None])
