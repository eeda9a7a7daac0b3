"""Writes the idle past of a network whose validators have not started yet.

Usage: idle_blocks.py COUNT FOLDER…, where the first folder is the governor's. The previous release
runs this file with its own `scripts`, so its code executes, certifies and stores every block.
"""

import sys
from contextlib import ExitStack, closing
from pathlib import Path
from types import SimpleNamespace

from localnet.backdated_network import BlockWriter
from tallystick.node.config import load_config
from tallystick.node.storage.key_sources import open_keys
from tallystick.node.storage.store_factory import open_store


class MirroredStore:
    """Writes to every validator's store, and reads from the first."""

    def __init__(self, stores: list) -> None:
        self._stores = stores

    def __getattr__(self, name: str):
        return getattr(self._stores[0], name)

    def write(self, batches) -> None:
        for store in self._stores:
            store.write(batches)


def open_node_store(folder: Path):
    config = load_config(folder / "node.toml")
    return open_store(config.data, open_keys(config.storage.sources, folder))


def write_idle_blocks(count: int, folders: list[Path]) -> None:
    governor = folders[0]
    network = SimpleNamespace(
        folder=governor,
        bank_ids=[governor.name],
        node_folder=lambda name: governor.with_name(name) / "node",
    )
    with ExitStack() as stack:
        stores = [stack.enter_context(closing(open_node_store(path / "node"))) for path in folders]
        writer = BlockWriter(network, MirroredStore(stores))
        writer.upgrade_to_latest()
        for _ in range(count):
            writer.factory.now_ms += 1_000
            writer.seal([])
        writer.finish()


if __name__ == "__main__":
    write_idle_blocks(int(sys.argv[1]), [Path(name).absolute() for name in sys.argv[2:]])
