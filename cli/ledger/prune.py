"""Implements `tallystick ledger prune`, which moves old blocks to an archive or restores them from
it.
"""

from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

import typer

from tallystick.cli.ledger.progress_output import ProgressDisplay
from tallystick.cli.operator_support.options import load_node_settings
from tallystick.cli.operator_support.output import EXIT_FAILED, fail, print_result
from tallystick.common.errors import OperationalError
from tallystick.deploy.validator.books_coverage import describe_banks_without_books
from tallystick.network.wire.genesis import genesis_hash
from tallystick.node.config import NodeConfig
from tallystick.node.maintenance.id_history.entries import extract_range
from tallystick.node.maintenance.id_history.store import IdStore
from tallystick.node.maintenance.ledger_source import load_keys, load_node_keys, open_node_ledger
from tallystick.node.maintenance.ports import WritableStore
from tallystick.node.maintenance.prune.archive import Archive
from tallystick.node.maintenance.prune.pruner import PruneResult, prune
from tallystick.node.maintenance.prune.unarchive import restore_blocks
from tallystick.node.preflight import load_genesis
from tallystick.node.storage.encrypted_store import EncryptedStore


def prune_ledger(
    config: Path, archive: Path, restore: bool, key_sources: Sequence[str], as_json: bool
) -> None:
    """Archive or restore blocks and print how many were moved. Exit with 1, listing each gap and
    damaged file, if some blocks could not be restored.
    """
    settings = load_node_settings(config)
    if not restore and (warning := describe_banks_without_books(settings)):
        typer.echo(f"warning: {warning}", err=True)
    display = ProgressDisplay(as_json)
    try:
        block_archive = Archive(archive, (*load_keys(key_sources), *load_node_keys(settings)))
        with open_node_ledger(settings) as store:
            if restore:
                result = restore_blocks(store, load_genesis(settings), block_archive, display)
            else:
                result = _prune_blocks(settings, store, block_archive, display)
    except OperationalError as error:
        display.finish()
        fail(str(error))
    display.finish()
    document: dict[str, object] = {
        "blocks": result.blocks,
        "files": result.files,
        "first": result.first,
    }
    if restore:
        document["lacking"] = list(result.missing_ranges)
    action = f"restored from {archive}" if restore else f"archived in {archive}"
    note = ""
    if not result.blocks and not restore:
        reason = "their idempotency keys are still reserved, or they are within `keep_days`"
        note = f"; no blocks are old enough to archive: {reason}"
    print_result(
        as_json,
        document,
        f"{settings.data}: {result.blocks:,} blocks {action} ({result.files:,} files)",
        f"  the first local block is {result.first:,}{note}",
        *(f"  not restored: {problem}" for problem in result.missing_ranges),
    )
    if result.missing_ranges:
        raise typer.Exit(EXIT_FAILED)


def _prune_blocks(
    settings: NodeConfig, store: WritableStore, archive: Archive, display: ProgressDisplay
) -> PruneResult:
    """Archive the old blocks. A validator also adds their ids to its id history."""
    genesis = load_genesis(settings)
    keep_ms = settings.storage.keep_days * 86_400_000
    if settings.role != "member":
        return prune(store, genesis, archive, display, keep_ms)
    keys = load_node_keys(settings)
    if isinstance(store, EncryptedStore):
        keys = store.keyring.key_encryption, *keys
    with closing(IdStore(settings.data, keys, genesis_hash(genesis))) as id_store:
        return prune(
            store,
            genesis,
            archive,
            display,
            keep_ms,
            lambda records: id_store.add_range(extract_range(records)),
        )
