"""Implements `tallystick ledger backup` and `tallystick ledger restore`."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

import typer

from tallystick.cli.ledger.progress_output import ProgressDisplay
from tallystick.cli.operator_support.options import load_node_settings
from tallystick.cli.operator_support.output import fail, print_result
from tallystick.common.errors import format_error
from tallystick.deploy.validator.ledger_backup import back_up_node
from tallystick.deploy.validator.ledger_restore import restore_node_ledger
from tallystick.network.wire.genesis import genesis_hash
from tallystick.node.config import NodeConfig
from tallystick.node.maintenance.backup.restore import RestoreResult
from tallystick.node.maintenance.backup.retention import BackupSeries
from tallystick.node.maintenance.verify.findings import Depth
from tallystick.node.preflight import load_genesis

GUARD_AHEAD_WARNING = (
    "this node's double-sign guard is lost or does not match the restored ledger, so `tallystick "
    "node run` will refuse to start: a validator that has lost its votes must not vote. Replace it "
    "using the bank's spare id; the new node can use this ledger. If the network has lost its "
    "quorum, run `tallystick recover apply` instead"
)


@contextmanager
def rotate_backups(config: Path, parent: Path, keep: int) -> Iterator[Path]:
    """Yield the directory for a new backup, and then delete all but the node's latest `keep`."""
    settings = load_node_settings(config, files=False)
    series = BackupSeries([parent], f"{genesis_hash(load_genesis(settings)).hex()} {settings.name}")
    with series.add_backup(datetime.now(UTC)) as (destination,):
        yield destination
    try:
        for warning in series.delete_older(destination, keep):
            typer.echo(f"warning: {warning}", err=True)
    except OSError as error:
        fail(f"the backup was created, but an old one could not be deleted: {format_error(error)}")


def back_up_ledger(
    config: Path,
    destination: Path,
    token: Path | None,
    key: str | None,
    as_json: bool,
    host: str = "",
) -> tuple[dict[str, object], tuple[str, ...]]:
    """Back up a node's ledger to a directory, and return a summary as JSON and as text. With an
    access token, the data is fetched from the running node, which may be on another `host`.
    """
    if host and token is None:
        fail("--host requires --token")
    settings = load_node_settings(config, files=not host)
    settings = replace(settings, api_host=host or settings.api_host)
    display = ProgressDisplay(as_json)
    manifest, encryption_key = back_up_node(settings, destination, token, key, display)
    display.finish()
    document: dict[str, object] = {
        "folder": str(destination),
        "height": manifest.height,
        "link": manifest.link,
        "state_root": manifest.state_root,
        "rows": manifest.rows,
        "files": len(manifest.files),
        "key": None if encryption_key is None else encryption_key.id,
    }
    if encryption_key is None:
        encryption_note = "not encrypted, like the node's data: store it securely"
    else:
        encryption_note = (
            f"encrypted with {encryption_key.source} (key id {encryption_key.id}): it cannot be "
            "restored without that key"
        )
    certifier = "a quorum" if manifest.height else "genesis"
    return document, (
        f"{destination}: {settings.name} up to height {manifest.height:,}, {manifest.rows:,} rows",
        f"  state root {manifest.state_root}, certified by {certifier}",
        f"  {encryption_note}",
        "  it contains no keys, double-sign guard or votes; check it with `tallystick ledger verify`",
    )


def restore_ledger(
    source: Path, config: Path, depth: str, key_sources: Sequence[str], as_json: bool
) -> None:
    """Restore a ledger from a backup, and print what was verified and whether the node may vote."""
    if depth not in ("merkle", "execute"):
        fail(f"--depth must be merkle or execute; got {depth!r}")
    settings = load_node_settings(config)
    display = ProgressDisplay(as_json)
    result, has_signed = restore_node_ledger(
        settings, source, Depth[depth.upper()], key_sources, display
    )
    display.finish()
    print_result(
        as_json,
        _restore_result_to_json(result, has_signed),
        *_format_restore_result(result, settings, has_signed),
    )


def _restore_result_to_json(result: RestoreResult, has_signed: bool) -> dict[str, object]:
    manifest = result.manifest
    return {
        "height": manifest.height,
        "link": manifest.link,
        "state_root": manifest.state_root,
        "rows": manifest.rows,
        "level": result.report.depth.name.lower(),
        "depth": result.report.depth.name.lower(),
        "may_vote": not has_signed,
    }


def _format_restore_result(
    result: RestoreResult, settings: NodeConfig, has_signed: bool
) -> list[str]:
    manifest = result.manifest
    certifier = "a quorum of validators" if manifest.height else "genesis"
    lines = [
        f"{settings.data}: restored up to height {manifest.height:,}",
        f"  state root {manifest.state_root}: recomputed from the stored data, certified by {certifier}",
    ]
    if has_signed:
        return [*lines, f"  {GUARD_AHEAD_WARNING}"]
    return [*lines, "  the node will catch up from this height when it starts"]
