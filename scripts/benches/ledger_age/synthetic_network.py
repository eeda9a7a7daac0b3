"""The network of one encrypted validator that the synthetic jobs age, and their results table."""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from rich.table import Table

from benches.runner import Result, build_figure_table
from localnet.backdated_network import BlockWriter, open_shared_ledger
from localnet.network import LocalNetwork, find_free_ports
from tallystick.common.clock import unix_ms
from tallystick.common.time_units import MINUTE_MS
from tallystick.deploy.local_network.network_init import NetworkPlan, create_network

VALIDATOR: Final = "bank-a"
START_S_MAX: Final = 7_200


@contextmanager
def write_network(folder: Path) -> Iterator[BlockWriter]:
    """Create a network in `folder`, and yield a writer of its history at the latest level."""
    create_network(NetworkPlan(folder, 1, 1, find_free_ports(8)), unix_ms() - MINUTE_MS)
    network = LocalNetwork(folder)
    with open_shared_ledger(network) as store:
        writer = BlockWriter(network, store)
        writer.upgrade_to_latest()
        yield writer
        writer.finish()


@contextmanager
def run_validator(folder: Path) -> Iterator[LocalNetwork]:
    """Run the network's validator during the `with` block, which starts once it is ready."""
    network = LocalNetwork(folder)
    try:
        network.start(VALIDATOR)
        network.wait_ready(VALIDATOR, START_S_MAX)
        yield network
    finally:
        network.stop()


def build_comparison_table(
    subject: str, figures: Iterable[tuple[str, str, str, str]], result: Result
) -> Table:
    """Return a table with a row for each label, key in the results, unit and target."""
    rows = [
        (label, f"{{new[{key}]:,.1f}} → {{aged[{key}]:,.1f}} {unit}", target)
        for label, key, unit, target in figures
    ]
    return build_figure_table(f"new ledger → {result['count']:,} {subject}", rows, result)
