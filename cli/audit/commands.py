"""The `tallystick audit` commands.

Exit codes: 0 success, and nothing was found; 1 failure, explained in the message; 2 invalid command
line; 3 data is missing, damaged or forged; 4 this release computes a different result for certified
blocks.

Each command imports its implementation lazily to keep startup fast.
"""

from pathlib import Path
from typing import Annotated

import typer

from tallystick.cli.ledger.commands import KeyOption
from tallystick.cli.options import Json

audit_app = typer.Typer(no_args_is_help=True, help="Re-execute, export and verify the history.")


@audit_app.callback()
def _group() -> None:
    pass


@audit_app.command("replay")
def replay(
    sources: Annotated[
        list[Path] | None,
        typer.Argument(
            metavar="[DIR]...",
            help="Data directories, backups, archives and snapshot folders, in any order.",
        ),
    ] = None,
    config: Annotated[
        Path | None,
        typer.Option("--config", help="A stopped node's node.toml: ledger, archive and snapshots."),
    ] = None,
    genesis: Annotated[
        Path | None,
        typer.Option("--genesis", help="The network's genesis file. Needed without --config."),
    ] = None,
    key: KeyOption = None,
    first: Annotated[
        int,
        typer.Option(
            "--from", min=1, metavar="HEIGHT", help="Start at the last snapshot before this block."
        ),
    ] = 1,
    last: Annotated[
        int | None,
        typer.Option(
            "--to", min=1, metavar="HEIGHT", help="Stop at this block, which must be present."
        ),
    ] = None,
    workers: Annotated[
        int | None,
        typer.Option(min=1, max=4_096, help="Number of workers. The default is one per core."),
    ] = None,
    ray: Annotated[
        str | None,
        typer.Option(metavar="HOST:PORT", help="Run the workers on this Ray cluster."),
    ] = None,
    write_snapshots: Annotated[
        Path | None,
        typer.Option(metavar="DIR", help="Write snapshots here, to parallelize the next replay."),
    ] = None,
    snapshot_interval: Annotated[
        int,
        typer.Option(min=1, metavar="SECONDS", help="Block time between the written snapshots."),
    ] = 86_400,
    as_json: Json = False,
) -> None:
    """Re-execute the history in parallel, and report missing, forged or wrong data."""
    from tallystick.cli.audit.replay import ReplayOptions, replay_history

    options = ReplayOptions(first, last, workers, ray, write_snapshots, snapshot_interval, as_json)
    replay_history(sources or (), config, genesis, key or (), options)
