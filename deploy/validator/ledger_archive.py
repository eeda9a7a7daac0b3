"""Moves a stopped node's old blocks to an archive, or restores them from it."""

from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

from tallystick.network.wire.genesis import genesis_hash
from tallystick.node.config import NodeConfig
from tallystick.node.maintenance.id_history.entries import extract_range
from tallystick.node.maintenance.id_history.store import IdStore
from tallystick.node.maintenance.ledger_source import load_keys, load_node_keys, open_node_ledger
from tallystick.node.maintenance.ports import WritableStore
from tallystick.node.maintenance.prune.archive import Archive
from tallystick.node.maintenance.prune.pruner import PruneResult, prune
from tallystick.node.maintenance.prune.unarchive import restore_blocks
from tallystick.node.maintenance.verify.findings import Progress
from tallystick.node.preflight import load_genesis
from tallystick.node.storage.encrypted_store import EncryptedStore


def archive_old_blocks(
    settings: NodeConfig, folder: Path, key_sources: Sequence[str], progress: Progress
) -> PruneResult:
    """Move every block that may be pruned to the archive in `folder`."""
    archive = _open_archive(settings, folder, key_sources)
    with open_node_ledger(settings) as store:
        return _prune_blocks(settings, store, archive, progress)


def restore_archived_blocks(
    settings: NodeConfig, folder: Path, key_sources: Sequence[str], progress: Progress
) -> PruneResult:
    """Restore the blocks of the archive in `folder`. The result lists those that it lacks."""
    archive = _open_archive(settings, folder, key_sources)
    with open_node_ledger(settings) as store:
        return restore_blocks(store, load_genesis(settings), archive, progress)


def _open_archive(settings: NodeConfig, folder: Path, key_sources: Sequence[str]) -> Archive:
    return Archive(folder, (*load_keys(key_sources), *load_node_keys(settings)))


def _prune_blocks(
    settings: NodeConfig, store: WritableStore, archive: Archive, progress: Progress
) -> PruneResult:
    """Archive the old blocks. A validator also adds their ids to its id history."""
    genesis = load_genesis(settings)
    keep_ms = settings.storage.keep_days * 86_400_000
    if settings.role != "member":
        return prune(store, genesis, archive, progress, keep_ms)
    keys = load_node_keys(settings)
    if isinstance(store, EncryptedStore):
        keys = store.keyring.key_encryption, *keys
    with closing(IdStore(settings.data, keys, genesis_hash(genesis))) as id_store:
        return prune(
            store,
            genesis,
            archive,
            progress,
            keep_ms,
            lambda records: id_store.add_range(extract_range(records)),
        )
