"""Implements `tallystick audit replay`."""

import asyncio
import os
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import asdict, dataclass
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory, gettempdir

import typer

from tallystick.cli.ledger.progress_output import FINDINGS_SHOWN_MAX, ProgressDisplay
from tallystick.cli.operator_support.output import fail, print_result
from tallystick.common.errors import OperationalError, format_error
from tallystick.common.install_hint import pip_install_command
from tallystick.network.wire.genesis import GENESIS, Genesis
from tallystick.network.wire.keys import verify_vote
from tallystick.node.maintenance.replay.history_sources import open_history
from tallystick.node.maintenance.replay.procedure import ParallelReplay, ReplayReport, Status
from tallystick.node.maintenance.replay.segment_feed import SnapshotOutput
from tallystick.node.maintenance.replay.workers import LocalProcess, Transport


@dataclass(frozen=True, slots=True)
class ReplayOptions:
    """The options of the command, other than its sources."""

    first: int
    last: int | None
    workers: int | None
    ray: str | None
    write_snapshots: Path | None
    snapshot_interval_s: int
    as_json: bool


def replay_history(
    folders: Sequence[Path],
    config: Path | None,
    genesis: Path | None,
    key_sources: Sequence[str],
    options: ReplayOptions,
) -> None:
    """Replay a history, print the report, and exit with the corresponding code."""
    display = ProgressDisplay(options.as_json)
    try:
        with (
            open_history(folders, config, genesis, key_sources, display) as (history, keys),
            _open_worker_pool(history.genesis, options.ray) as (connect, cores),
        ):
            replay = ParallelReplay(history, connect, options.workers or cores, options.first)
            replay.last = options.last
            replay.progress = display
            if options.write_snapshots is not None:
                interval_ms = 1_000 * options.snapshot_interval_s
                replay.output = SnapshotOutput(options.write_snapshots, interval_ms, keys)
            if not options.as_json:
                replay.on_event = _print_event
            report = asyncio.run(replay.run())
    except (OperationalError, OSError) as error:
        display.finish()
        fail(format_error(error, options.write_snapshots or gettempdir()))
    seconds = display.finish()
    print_result(
        options.as_json, _report_to_json(report, seconds), *_format_report(report, seconds)
    )
    raise typer.Exit(report.exit_code)


@contextmanager
def _open_worker_pool(
    genesis: Genesis, ray_address: str | None
) -> Iterator[tuple[Callable[[], Transport], int]]:
    """Yield a function that starts a worker, and the number of available cores."""
    encoded_genesis = GENESIS.encode(genesis)
    if ray_address is None:
        with TemporaryDirectory(prefix="tallystick-replay-") as folder:
            core_count = len(os.sched_getaffinity(0))
            yield partial(LocalProcess, encoded_genesis, verify_vote, folder), core_count
        return
    # Ray reads this on import. By default, it tries a server that is not Ray's 20 times.
    os.environ.setdefault("RAY_NUM_REDIS_GET_RETRIES", "1")
    try:
        from tallystick.node.maintenance.replay import ray_workers
    except ModuleNotFoundError as error:
        if error.name != "ray":
            raise
        raise OperationalError(f"--ray needs Ray: {pip_install_command('ray')}") from None
    with ray_workers.connect_to_cluster(ray_address) as cores:
        yield partial(ray_workers.RayActor, encoded_genesis), max(1, cores)


def _print_event(message: str) -> None:
    typer.echo(("\r\x1b[K" if sys.stderr.isatty() else "") + message, err=True)


def _report_to_json(report: ReplayReport, seconds: float) -> dict[str, object]:
    verified_tip = report.verified_height
    first_segment, _, _ = report.segments[0]
    last_segment, _, _ = report.segments[-1]
    return {
        "sound": not report.problems,
        "first": first_segment.first_height,
        "last": last_segment.last_height,
        "verified": {
            "height": verified_tip.height,
            "link": verified_tip.link.hex(),
            "state_root": verified_tip.state_root.hex(),
            "time_ms": verified_tip.time_ms,
        },
        "transactions": sum(position.transactions for _, _, position in report.segments),
        "problems": [asdict(problem) for problem in report.problems],
        "segments": [
            {
                "first": segment.first_height,
                "last": segment.last_height,
                "start": None if segment.start is None else segment.start.name,
                "status": status,
                "reached": position.height,
                "transactions": position.transactions,
                "cpu_seconds": round(position.cpu_s, 3),
            }
            for segment, status, position in report.segments
        ],
        "workers": report.workers,
        "workers_lost": report.workers_lost,
        "snapshots_written": [str(path) for path in report.snapshots_written],
        "seconds": round(seconds, 3),
    }


def _format_report(report: ReplayReport, seconds: float) -> Iterator[str]:
    tip = report.verified_height
    segments = report.segments
    problems = report.problems
    first_segment, _, _ = segments[0]
    first_height = first_segment.first_height
    transactions = sum(position.transactions for _, _, position in segments)
    yield (
        f"{transactions:,} transactions in {seconds:.1f} s; segments: {len(segments):,}, workers: "
        f"{report.workers:,}, workers lost: {report.workers_lost:,}"
    )
    if tip.height >= first_height:
        time = datetime.fromtimestamp(tip.time_ms // 1_000, UTC)
        yield (f"blocks {first_height:,} to {tip.height:,} are verified, up to {time:%F %T} UTC")
        yield f"block hash {tip.link.hex()}"
    if first_height > 1:
        yield (
            f"the ids that were used before block {first_height:,} are taken from the snapshot, "
            "unproven"
        )
    if unproven_count := sum(status is Status.CONDITIONAL for _, status, _ in segments):
        yield f"later segments that are consistent, but depend on a failed one: {unproven_count:,}"
    if report.snapshots_written:
        folder = report.snapshots_written[0].parent
        yield f"snapshots written to {folder}: {len(report.snapshots_written):,}"
    elif len(segments) == 1 and not problems:
        yield "no snapshot splits these blocks; --write-snapshots adds one per --snapshot-interval"
    yield f"problems: {len(problems):,}" if problems else "sound"
    yield from (f"  {problem}" for problem in problems[:FINDINGS_SHOWN_MAX])
    if len(problems) > FINDINGS_SHOWN_MAX:
        yield f"  … and {len(problems) - FINDINGS_SHOWN_MAX:,} more; --json lists all"
