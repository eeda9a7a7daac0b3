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

from benches.load import commands
from tallystick.network.wire.ids import NodeId
from tallystick.node.composition import links_of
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


class Newcomer:
    """Downloads snapshots and counts the bytes of outcomes and rows received in `bytes_given`."""

    def __init__(self, peers: CatchUpClient) -> None:
        self._peers = peers
        self.bytes_given = 0

    async def join_for_ever(self, wanted: list[str]) -> None:
        while True:
            members = await self._peers.members()
            if members and "blocks" in wanted:
                await self._blocks(members)
            if members and "state" in wanted:
                await self._state(members[0])

    async def _blocks(self, members: list[NodeId]) -> None:
        """Download the outlines of all blocks, rotating among the validators."""
        height, turn = 0, 0
        while True:
            turn += 1
            asked = OutlinesRequest(height + 1, HEIGHT_MAX)
            answer = await self._asked(members[turn % len(members)], asked)
            if not isinstance(answer, Outlines) or not answer.blocks:
                return
            height = answer.blocks[-1].header.height
            self.bytes_given += sum(sum(map(len, block.outcomes)) for block in answer.blocks)

    async def _state(self, source: NodeId) -> None:
        """Download all state rows of one height from one validator."""
        answer = await self._asked(source, StateRequest(0, 0))
        while isinstance(answer, StateChunk) and not answer.last:
            answer = await self._asked(source, StateRequest(answer.height, answer.number + 1))
            if isinstance(answer, StateChunk):
                self.bytes_given += sum(len(key) + len(value) for key, value in answer.rows)

    async def _asked(self, member: NodeId, question: CatchUpMessage) -> CatchUpMessage | None:
        """Send a request and return the response, retrying while the validator asks the client to
        wait.
        """
        while isinstance(answer := await self._peers.ask(member, question), RetryLater):
            await asyncio.sleep(answer.wait_ms / 1_000)
        return answer


async def main(config: Path, wanted: list[str]) -> None:
    configure_logging("newcomer", "error")
    peers = CatchUpClient(lambda: links_of(load_config(config), WallClock()))
    newcomer = Newcomer(peers)
    joining = asyncio.create_task(newcomer.join_for_ever(wanted))
    async for _ in commands():
        print(json.dumps({"bytes": newcomer.bytes_given}), flush=True)
    joining.cancel()
    await peers.close()


if __name__ == "__main__":
    asyncio.run(main(Path(sys.argv[1]), sys.argv[2:]))
