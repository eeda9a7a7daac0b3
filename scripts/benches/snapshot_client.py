"""A process that repeatedly downloads the validators' snapshot, for the `join` benchmark.

It sends the same requests as `--join`, in the same order and obeying the validators' throttling,
and discards the responses. A real node would process them on its own machine; here that would take
CPU time from the validators. It downloads `blocks`, `state` or both, and reports the bytes received
on request.
"""

import asyncio
import json
import sys
from pathlib import Path

from benches.measurement import read_commands
from tallystick.network.wire.ids import NodeId
from tallystick.node.composition import create_peer_connections
from tallystick.node.config import load_config
from tallystick.node.core.messages import (
    CatchUpMessage,
    Outlines,
    OutlinesRequest,
    RetryLater,
    StateChunk,
    StateRequest,
)
from tallystick.node.maintenance.join.snapshot_download import HEIGHT_MAX
from tallystick.node.maintenance.peer_client import CatchUpClient
from tallystick.node.runtime.clock import WallClock
from tallystick.server.process.log_setup import configure_logging


class SnapshotDownloader:
    """Downloads snapshots and counts the bytes of outcomes and rows in `bytes_received`."""

    def __init__(self, peers: CatchUpClient) -> None:
        self._peers = peers
        self.bytes_received = 0

    async def download_forever(self, parts: list[str]) -> None:
        while True:
            members = await self._peers.list_validators()
            if members and "blocks" in parts:
                await self._download_outlines(members)
            if members and "state" in parts:
                await self._download_state(members[0])

    async def _download_outlines(self, members: list[NodeId]) -> None:
        """Download the outlines of all blocks, rotating among the validators."""
        height, turn = 0, 0
        while True:
            turn += 1
            request = OutlinesRequest(height + 1, HEIGHT_MAX)
            response = await self._request_with_retry(members[turn % len(members)], request)
            if not isinstance(response, Outlines) or not response.blocks:
                return
            height = response.blocks[-1].header.height
            self.bytes_received += sum(sum(map(len, block.outcomes)) for block in response.blocks)

    async def _download_state(self, source: NodeId) -> None:
        """Download all state rows of one height from one validator."""
        response = await self._request_with_retry(source, StateRequest(0, 0))
        while isinstance(response, StateChunk) and not response.last:
            response = await self._request_with_retry(
                source, StateRequest(response.height, response.number + 1)
            )
            if isinstance(response, StateChunk):
                self.bytes_received += sum(len(key) + len(value) for key, value in response.rows)

    async def _request_with_retry(
        self, member: NodeId, request: CatchUpMessage
    ) -> CatchUpMessage | None:
        """Send a request and return the response, retrying while the validator asks the client to
        wait.
        """
        while isinstance(response := await self._peers.ask(member, request), RetryLater):
            await asyncio.sleep(response.wait_ms / 1_000)
        return response


async def main(config: Path, names: list[str]) -> None:
    configure_logging("newcomer", "error")
    peers = CatchUpClient(lambda: create_peer_connections(load_config(config), WallClock()))
    downloader = SnapshotDownloader(peers)
    download_task = asyncio.create_task(downloader.download_forever(names))
    async for _ in read_commands():
        print(json.dumps({"bytes": downloader.bytes_received}), flush=True)
    download_task.cancel()
    await peers.close()


if __name__ == "__main__":
    asyncio.run(main(Path(sys.argv[1]), sys.argv[2:]))
