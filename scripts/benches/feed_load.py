"""Requests banks' feeds and their co-signatures as books services do, without verifying or storing.

It is a `BenchProcess` with one command, which replaces the set of polling banks.
"""

import asyncio
import json
import sys
import time
from pathlib import Path

import uvloop

from benches.measurement import read_commands
from localnet.network import LocalNetwork
from tallystick.deploy.local_network.network_init import BANK_BOOKS
from tallystick.network.proofs.feed_pages import FEED_PAGE
from tallystick.services.books.sync.block_follower import WAIT_MS
from tallystick.services.books.sync.feed_source import POLL_INTERVAL_S
from tallystick.services.books.sync.node_client import NodeConnections, load_network_file
from tallystick.services.runtime.books_config import load_config


async def poll_feed(folder: Path, height: int, delay_s: float, stop: asyncio.Event) -> None:
    """Follow a bank's feed from the block after `height`. Any failed request is an error."""
    config = load_config(folder / "books.toml")
    connections = NodeConnections(config, load_network_file(config))
    source, cosigner = connections.names[:2]
    await asyncio.sleep(delay_s)
    try:
        while not stop.is_set():
            response = await connections.blocks(source, height + 1, WAIT_MS)
            received_s = time.monotonic()
            last_height = FEED_PAGE.decode_trusted(bytes(response.run)).blocks[-1].header.height
            await connections.fetch_feed_summary(cosigner, height + 1, last_height)
            height = last_height
            if height >= response.height:
                await asyncio.sleep(received_s + POLL_INTERVAL_S - time.monotonic())
    finally:
        await connections.close()


async def serve_commands(network: LocalNetwork) -> None:
    pollers, stop = list[asyncio.Task[None]](), asyncio.Event()
    async for command in read_commands():
        stop.set()
        await asyncio.gather(*pollers)
        banks, stop = command["banks"], asyncio.Event()
        height = network.status(network.members[0])["height"]
        pollers = [
            asyncio.create_task(
                poll_feed(network.folder / BANK_BOOKS / bank, height, index / len(banks), stop)
            )
            for index, bank in enumerate(banks)
        ]
        print(json.dumps({}), flush=True)


if __name__ == "__main__":
    uvloop.run(serve_commands(LocalNetwork(Path(sys.argv[1]))))
