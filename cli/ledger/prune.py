"""Implements `tallystick ledger prune`, which moves old blocks to an archive or restores them from
it.
"""

from collections.abc import Sequence
from pathlib import Path

import typer

from tallystick.cli.ledger.ledger_source import keys_named, keys_of, ledger_of
from tallystick.cli.ledger.progress_output import ProgressDisplay
from tallystick.cli.options import settings_of
from tallystick.cli.output import EXIT_FAILED, fail, print_result
from tallystick.network.wire.errors import OperationalError
from tallystick.node.maintenance.prune.archive import Archive
from tallystick.node.maintenance.prune.pruner import prune
from tallystick.node.maintenance.prune.unarchive import restore_blocks
from tallystick.node.preflight import genesis_of


def prune_ledger(
    config: Path, archive: Path, back: bool, opens: Sequence[str], as_json: bool
) -> None:
    """Archive or restore blocks and print how many were moved. Exit with 1, listing each gap and
    damaged file, if some blocks could not be restored.
    """
    settings, display = settings_of(config, as_json), ProgressDisplay(as_json)
    try:
        kept = Archive(archive, (*keys_named(opens), *keys_of(settings)))
        with ledger_of(settings) as store:
            if back:
                done = restore_blocks(store, genesis_of(settings), kept, display)
            else:
                keep_ms = settings.storage.keep_days * 86_400_000
                done = prune(store, genesis_of(settings), kept, display, keep_ms)
    except OperationalError as error:
        display.finish()
        fail(as_json, str(error))
    display.finish()
    document: dict[str, object] = {
        "blocks": done.blocks,
        "files": done.files,
        "first": done.first,
    }
    if back:
        document["lacking"] = list(done.lacking)
    moved = f"restored from {archive}" if back else f"archived in {archive}"
    why = "their idempotency keys are still reserved, or they are within `keep_days`"
    stays = "" if done.blocks or back else f"; no blocks are old enough to archive: {why}"
    print_result(
        as_json,
        document,
        f"{settings.data}: {done.blocks:,} blocks {moved} ({done.files:,} files)",
        f"  the first local block is {done.first:,}{stays}",
        *(f"  not restored: {sentence}" for sentence in done.lacking),
    )
    if done.lacking:
        raise typer.Exit(EXIT_FAILED)
