"""Creates a node's ledger from the validators' snapshot."""

from tallystick.common.clock import unix_ms
from tallystick.common.time_units import DAY_MS
from tallystick.node.composition import create_peer_connections
from tallystick.node.config import NodeConfig
from tallystick.node.maintenance.join.procedure import JoinResult, join
from tallystick.node.maintenance.ledger_source import load_node_keys
from tallystick.node.maintenance.peer_client import CatchUpClient
from tallystick.node.maintenance.prune.archive import Archive
from tallystick.node.maintenance.verify.findings import Progress
from tallystick.node.preflight import load_genesis
from tallystick.node.runtime.clock import WallClock


def compute_retention_start_ms(settings: NodeConfig) -> int:
    """Return the block time since which a node that serves a books service needs transactions."""
    return unix_ms() - max(1, settings.storage.keep_days) * DAY_MS


async def download_ledger(
    settings: NodeConfig, progress: Progress, has_signed: bool, since_ms: int | None = None
) -> JoinResult | None:
    """Create the node's ledger from the validators' snapshot. See `join_in_folder`."""
    archive_dir = settings.storage.archive
    keys = load_node_keys(settings)
    peers = CatchUpClient(lambda: create_peer_connections(settings, WallClock()))
    try:
        return await join(
            settings.data,
            load_genesis(settings),
            peers,
            keys,
            progress,
            signed=has_signed,
            archive=None if archive_dir is None else Archive(archive_dir, keys),
            complete_since_ms=since_ms,
        )
    finally:
        await peers.close()
