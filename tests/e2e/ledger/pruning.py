"""Networks of real processes whose blocks become old when a test advances the clock."""

from pathlib import Path

from localnet.network import LocalNetwork
from localnet.waiting import TIMEOUT_S, wait_until
from tests.replication import wait_until_replicated
from tests.virtual_clock import LIFETIME_S, RETENTION_S, WINDOW_S, VirtualClock


def init_pruning_network(folder: Path, engine: str = "pbft") -> LocalNetwork:
    network = LocalNetwork.init(folder, engine=engine, window_s=WINDOW_S, validity_s=LIFETIME_S)
    network.enable_pruning()
    return network


def prune_all_blocks(network: LocalNetwork, clock: VirtualClock | None) -> None:
    """Let every validator prune the blocks that exist now. Without a clock, this takes minutes."""
    height = max(status["height"] for status in network.fetch_statuses())
    wait_until_replicated()
    if clock is not None:
        clock.advance(RETENTION_S)
    wait_until(
        lambda: all(status["first"] > height for status in network.fetch_statuses()),
        f"the validators did not prune block {height}",
        RETENTION_S + TIMEOUT_S,
        ignoring=ConnectionError,  # the jump can time out a connection that is being opened
        interval_s=0.5,
    )
