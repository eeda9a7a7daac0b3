"""Opens a node's database and builds its background components: key rotation, pruning, state
snapshots and the check for removal. `node.composition` assembles them into a node.
"""

import asyncio
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Any

from tallystick.common.background_tasks import in_background
from tallystick.network.transport.peer_connections import Links
from tallystick.network.wire.errors import OperationalError
from tallystick.node.config import NodeConfig, load_config
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.maintenance.atomic_swap import unfinished
from tallystick.node.maintenance.prune.archive import Archive
from tallystick.node.maintenance.prune.online_pruner import IDLE_PAUSE_DIVISOR, Pruner, archiving
from tallystick.node.maintenance.replay.snapshot_keeper import SnapshotKeeper, SnapshotPolicy
from tallystick.node.preflight import (
    removal_message,
)
from tallystick.node.runtime.event_loop import Driver
from tallystick.node.storage.encrypted_store import SealedStore
from tallystick.node.storage.key_encryption_key import KeyEncryption
from tallystick.node.storage.key_rotation import KeyRotationService, ignore_rekey_signal
from tallystick.node.storage.key_sources import open_keys
from tallystick.node.storage.store_factory import NodeStore, open_store
from tallystick.server.process.supervisor import Component

REMOVAL_CHECK_SECONDS = 1.0
"""Interval between checks for peers reporting that this validator was removed."""


def _prepare_data_folder(folder: Path) -> Path:
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    if (sentence := unfinished(folder)) is not None:
        raise OperationalError(sentence)
    return folder


def open_node_store(config: NodeConfig) -> NodeStore:
    """Open the node's database with the keys configured in [storage]."""
    keys = open_keys(config.storage.sources, config.source.parent)
    ignore_rekey_signal()
    return open_store(
        _prepare_data_folder(config.data), keys, f"`tallystick node seal --config {config.source}`"
    )


def rekeying_components(config: NodeConfig, store: NodeStore) -> tuple[Component, ...]:
    """Return the key rotation component if the store is encrypted. It reloads the configuration to
    find the new key.
    """
    if not isinstance(store, SealedStore):
        return ()

    def keys() -> Sequence[KeyEncryption]:
        now = load_config(config.source)
        return open_keys(now.storage.sources, now.source.parent)

    rekeying = KeyRotationService(store, keys)
    return (Component("rekeying", rekeying.start, rekeying.stop),)


def removal_watcher(config: NodeConfig, ledger: Ledger, links: Links) -> Component:
    """Return a background component that stops the node once enough peers report that it was
    removed from the validator set.

    More than f peers must report this, so that at least one of them is honest. A validator that was
    removed while offline cannot learn this from its own ledger.
    """

    async def look() -> None:
        while True:
            await asyncio.sleep(REMOVAL_CHECK_SECONDS)
            members = ledger.members
            say_so = sum(1 for peer in links.put_out_by if peer in members)
            if config.id in members and say_so > len(members) - members.quorum:
                raise OperationalError(f"{say_so} validators report that {removal_message(config)}")

    looking: list[asyncio.Task[None]] = []

    async def start() -> None:
        looking.append(in_background(look(), "standing"))

    async def stop() -> None:
        looking[0].cancel()
        await asyncio.wait(looking)

    return Component("standing", start, stop)


def pruning_components(
    config: NodeConfig, ledger: Ledger, store: NodeStore, driver: Driver[Any, Any]
) -> tuple[Component, ...]:
    """Return the pruning component if an archive is configured. Archive files are encrypted with
    the store's current key.
    """
    folder = config.storage.archive
    if folder is None:
        return ()

    def archive() -> Archive:
        return Archive(folder, _current_key(store))

    keep_ms = config.storage.keep_days * 86_400_000
    gather_s = ledger.genesis.parameters.max_validity_ms / 1_000 / IDLE_PAUSE_DIVISOR
    next_gone = archiving(store, ledger.genesis, archive, keep_ms, ledger.state.ids.may_be_retaken)
    pruner = Pruner(next_gone, driver.forget, gather_s)
    return (Component("pruning", pruner.start, pruner.stop),)


def snapshot_components(
    config: NodeConfig, ledger: Ledger, store: NodeStore
) -> tuple[Component, ...]:
    """Return the component that writes state snapshots, if their folder is configured."""
    storage = config.storage
    if storage.snapshots is None:
        return ()
    limits = storage.snapshot_interval_s * 1_000, storage.snapshots_mb_max * 1_000_000
    policy = SnapshotPolicy(storage.snapshots, *limits)
    keeper = SnapshotKeeper(ledger, store, policy, partial(_current_key, store))
    return (Component("snapshots", keeper.start, keeper.stop),)


def _current_key(store: NodeStore) -> tuple[KeyEncryption, ...]:
    return (store.ring.key_encryption,) if isinstance(store, SealedStore) else ()
