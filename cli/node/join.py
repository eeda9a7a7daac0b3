"""Implements `--join` for `node run` and `observer run`: builds the ledger from the validators'
snapshot before the first start.
"""

import asyncio

from tallystick.cli.ledger.ledger_source import guard_record, keys_of
from tallystick.cli.ledger.progress_output import ProgressDisplay
from tallystick.cli.output import fail, print_result
from tallystick.network.wire.errors import OperationalError
from tallystick.node.composition import links_of
from tallystick.node.config import NodeConfig
from tallystick.node.maintenance.join.procedure import Joined, join
from tallystick.node.maintenance.peer_client import CatchUpClient
from tallystick.node.maintenance.prune.archive import Archive
from tallystick.node.preflight import genesis_of
from tallystick.node.runtime.clock import WallClock


def join_first(settings: NodeConfig, as_json: bool) -> None:
    """Join the network from a snapshot and print the result. Do nothing if a ledger already exists,
    so that `--join` can stay in a systemd unit.
    """
    display = ProgressDisplay(as_json)
    try:
        settings.data.mkdir(mode=0o700, parents=True, exist_ok=True)
        done = asyncio.run(_joined(settings, display))
    except (OSError, OperationalError) as error:
        display.finish()
        fail(as_json, str(error))
    seconds = display.finish()
    if done is not None:
        document = {"joined": done.height, "state_root": done.state_root.hex(), "seconds": seconds}
        sentence = (
            f"{settings.name} joined at height {done.height:,} in {seconds:.1f} s,"
            f" state root {done.state_root.hex()}"
        )
        print_result(as_json, document, sentence)


async def _joined(settings: NodeConfig, display: ProgressDisplay) -> Joined | None:
    folder, keys = settings.storage.archive, keys_of(settings)
    peers = CatchUpClient(lambda: links_of(settings, WallClock()))
    try:
        return await join(
            settings.data,
            genesis_of(settings),
            peers,
            keys,
            display,
            signed=guard_record(settings) is not None,
            archive=None if folder is None else Archive(folder, keys),
        )
    finally:
        await peers.close()
