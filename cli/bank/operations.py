"""The commands `tallystick bank run`, `install`, `check` and `backup`. None reads a root key."""

from pathlib import Path
from typing import Annotated

import typer

from tallystick.cli.operator_support.options import Json
from tallystick.cli.operator_support.output import fail, print_result
from tallystick.cli.wallet_support.output import escape_controls

BankFile = Annotated[
    Path, typer.Argument(metavar="[FILE]", help="Your bank.toml, or the folder that contains it.")
]
WithNode = Annotated[
    bool,
    typer.Option("--node/--no-node", help="Include the node in your folder, if there is one."),
]


def run(file: BankFile = Path(), with_node: WithNode = True, as_json: Json = False) -> None:
    """Run your bank's services until SIGTERM or Ctrl-C.

    Starts the books service, the fraud service and the gateway, and restarts any that exits or
    whose settings change. A node that is already running is left alone. Otherwise the command
    also runs the node. The services log to the subfolder `run`.
    """
    from tallystick.cli.bank.runner import SHUTDOWN_S_MAX, BankRunner
    from tallystick.server.process.supervisor import Supervisor, run_service

    folder = _find_bank_folder(file)
    runner = BankRunner(folder, _report, with_node=with_node)

    async def supervise() -> None:
        await Supervisor().run_task(
            lambda stop: runner.run(stop, lambda: _announce(folder, as_json)),
            grace_s=SHUTDOWN_S_MAX,
        )

    raise typer.Exit(run_service("bank", "warning", supervise))


def _announce(folder: Path, as_json: bool) -> None:
    from tallystick.cli.bank.services import find_addresses

    addresses = find_addresses(folder)
    labels = {"pages": "web pages", "hub": "payment hub", "folder": "message files"}
    lines = [f"  {labels[name]:<15}{value}" for name, value in addresses.items() if value]
    print_result(as_json, {"ready": True, **addresses}, "The bank is ready.", *lines)


def _report(message: str) -> None:
    typer.echo(escape_controls(message), err=True)


def _find_bank_folder(file: Path) -> Path:
    """Return the absolute path of a bank's folder. Fail unless `bank setup` has run in it."""
    from tallystick.cli.bank.services import GATEWAY, SETTINGS_FILES

    if not file.exists():
        fail(f"{file} does not exist; pass your bank.toml, or the folder that contains it")
    folder = (file if file.is_dir() else file.parent).resolve()
    if not (folder / SETTINGS_FILES[GATEWAY]).exists():
        fail(f"{folder} has no {SETTINGS_FILES[GATEWAY]}; run `tallystick bank setup` there first")
    return folder
