"""Parameters and steps that let a test ledger be pruned early."""

from pathlib import Path

from msgspec.structs import replace

from tallystick.node.core.events import PruneRows
from tallystick.node.maintenance.prune.archive import Archive
from tallystick.node.maintenance.prune.online_pruner import make_archiver
from tests.unit.node.core.replica_network import STEADY, ReplicaNetwork


def prune_node(network: ReplicaNetwork, node: int, folder: Path) -> None:
    """Prune all eligible blocks on `node`."""
    box = network.get_node(node)
    next_deletions = make_archiver(
        box.store, network.genesis, lambda: Archive(folder / str(node)), 0
    )
    while (deletions := next_deletions()) is not None:
        for pairs in deletions.steps:
            network.deliver_event(node, PruneRows(pairs, deletions.read_at_height))


SHORT_VALIDITY = replace(STEADY, max_validity_ms=70_000)
