"""Implements `tallystick audit export` and `tallystick audit verify`."""

import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from datetime import date, timedelta
from pathlib import Path
from tempfile import gettempdir

import typer

from tallystick.cli.ledger.progress_output import ProgressDisplay
from tallystick.cli.operator_support.options import load_node_settings
from tallystick.cli.operator_support.output import fail, print_result
from tallystick.common.clock import unix_ms
from tallystick.common.errors import OperationalError, format_error
from tallystick.node.maintenance.export.exporter import Exporter
from tallystick.node.maintenance.export.manifest import Manifest
from tallystick.node.maintenance.export.mismatch import Mismatch
from tallystick.node.maintenance.export.node_blocks import ChainedBlockSource
from tallystick.node.maintenance.export.tables import utc_date
from tallystick.node.maintenance.ledger_source import load_keys, load_node_keys, read_genesis
from tallystick.node.maintenance.node_client import NodeClient
from tallystick.node.maintenance.prune.archive import Archive
from tallystick.node.maintenance.replay.history import History
from tallystick.node.maintenance.replay.history_sources import open_history
from tallystick.node.maintenance.replay.problems import ReplayError
from tallystick.node.storage.folder_lock import FolderInUse


@dataclass(frozen=True, slots=True)
class Sources:
    """The options that say where to read blocks."""

    folders: Sequence[Path]
    config: Path | None
    genesis: Path | None
    keys: Sequence[str]
    token: Path | None
    node: str | None
    certificate: Path | None


def export_days(sources: Sources, folder: Path, through: date | None, as_json: bool) -> None:
    """Export the closed days, print the result, and exit with the corresponding code."""
    today = utc_date(unix_ms())
    display = ProgressDisplay(as_json)
    through = through or today - timedelta(days=1)
    if through >= today:
        fail(f"{through} has not ended in UTC; set --through to an earlier day")
    problem: dict[str, object] | None = None
    try:
        with _open_block_source(sources) as source:
            exporter = Exporter(folder, source.history.genesis, source, through, display)
            if not as_json:
                exporter.on_day = _print_exported_day
            try:
                exporter.run()
            except (ReplayError, Mismatch) as error:
                problem = _describe_problem(error)
    except (OperationalError, OSError) as error:
        display.finish()
        message = format_error(error, folder)
        if isinstance(error.__context__, FolderInUse):
            message = "the node is running: pass --token to read its blocks through its API"
        fail(message)
    seconds = display.finish()
    new_manifests = exporter.written
    document = {
        "complete": problem is None,
        "through": str(through),
        "written": [str(manifest.day) for manifest in new_manifests],
        "already_exported": len(exporter.existing_manifests),
        "transactions": sum(manifest.tables["transactions"].rows for manifest in new_manifests),
        "problem": problem,
        "seconds": round(seconds, 3),
    }
    summary = (
        f"days written: {len(new_manifests):,}, with {document['transactions']:,} transactions, in "
        f"{seconds:.1f} s; already exported: {len(exporter.existing_manifests):,}"
    )
    conclusion = f"{folder} is complete through {through}"
    if not new_manifests and not exporter.existing_manifests:
        conclusion = f"nothing to export yet: the network began after {through}"
    _report_result(as_json, document, problem, [summary], conclusion)


def verify_export(folder: Path, genesis: Path, through: date | None, as_json: bool) -> None:
    """Verify an export, print the result, and exit with the corresponding code."""
    from tallystick.node.maintenance.export.verifier import ExportVerifier  # only this needs DuckDB

    display = ProgressDisplay(as_json)
    problem = None
    if not folder.is_dir():
        fail(f"{folder} is not a directory")
    try:
        verifier = ExportVerifier(folder, read_genesis(genesis), through, display)
        if not as_json:
            verifier.on_day = _print_exported_day
        verifier.run()
    except Mismatch as error:
        problem = _describe_problem(error)
    except (OperationalError, OSError) as error:
        display.finish()
        fail(format_error(error, gettempdir()))
    seconds = display.finish()
    manifests = verifier.verified
    row_count = sum(table.rows for manifest in manifests for table in manifest.tables.values())
    document: dict[str, object] = {
        "sound": problem is None,
        "days": len(manifests),
        "rows": row_count,
        "verified": None,
        "problem": problem,
        "seconds": round(seconds, 3),
    }
    lines = [f"days verified: {len(manifests):,}, with {row_count:,} rows, in {seconds:.1f} s"]
    if manifests:
        last_manifest = manifests[-1]
        last_block = {
            "day": str(last_manifest.day),
            "height": last_manifest.last_height,
            "link": last_manifest.block_hash,
        }
        document["verified"] = last_block | {"state_root": last_manifest.state_root}
        lines.append(
            f"verified from genesis through {last_manifest.day}, block {last_manifest.last_height:,}"
        )
        lines.append(f"block hash {last_manifest.block_hash}")
        if problem is None and through is None:
            lines.append("later days may have been removed: pass --through DATE to require them")
    _report_result(as_json, document, problem, lines, "sound")


def _report_result(
    as_json: bool,
    document: dict[str, object],
    problem: dict[str, object] | None,
    lines: Sequence[str],
    success: str,
) -> None:
    print_result(as_json, document, *lines, f"problem: {problem['what']}" if problem else success)
    if problem is not None:
        raise typer.Exit(4 if problem["kind"] == "diverged" else 3)


def _describe_problem(error: ReplayError | Mismatch) -> dict[str, object]:
    if isinstance(error, ReplayError):
        problem = error.problem
        return {"kind": problem.kind, "what": str(problem), "height": problem.height}
    day = None if error.day is None else str(error.day)
    return {
        "kind": error.kind,
        "what": str(error),
        "day": day,
        "table": error.table,
        "row": error.row,
    }


def _print_exported_day(manifest: Manifest) -> None:
    line = (
        f"{manifest.day}: blocks {manifest.first_height:,} to {manifest.last_height:,}, "
        f"{manifest.tables['transactions'].rows:,} transactions"
    )
    typer.echo(("\r\x1b[K" if sys.stderr.isatty() else "") + line, err=True)


@contextmanager
def _open_block_source(sources: Sources) -> Iterator[ChainedBlockSource]:
    """Open the folders and, if there is a token, the running node."""
    settings = None if sources.config is None else load_node_settings(sources.config)
    if sources.token is None:
        if sources.node is not None or sources.certificate is not None:
            raise OperationalError("reading from a running node requires --token")
        history_context = open_history(
            sources.folders, sources.config, sources.genesis, sources.keys
        )
        with history_context as (history, _):
            yield ChainedBlockSource(history)
        return
    token = sources.token.read_bytes().decode("ascii", "ignore").strip()
    if not token or not token.isprintable():
        raise OperationalError(f"{sources.token} must contain one access token and nothing else")
    if sources.node is not None and sources.certificate is not None:
        node = NodeClient.from_url(sources.node, sources.certificate, token)
    elif settings is not None and sources.node is None:
        certificate = sources.certificate or settings.tls_certificate
        node = NodeClient(settings.api_host, settings.api_port, certificate, token)
    else:
        raise OperationalError("--token requires --config, or --node with --certificate")
    genesis = sources.genesis or (None if settings is None else settings.genesis)
    if genesis is None:
        raise OperationalError("--genesis is required: give your own copy of the genesis file")
    with ExitStack() as stack:
        if sources.folders:
            history_context = open_history(sources.folders, None, genesis, sources.keys)
            history, _ = stack.enter_context(history_context)
        else:
            history = History(read_genesis(genesis))
        if settings is not None and settings.storage.archive is not None:
            keys = (*load_keys(sources.keys), *load_node_keys(settings))
            archive = Archive(settings.storage.archive, keys)
            if archive.has_files:
                history.add_archive(archive)
        yield ChainedBlockSource(history, node)
