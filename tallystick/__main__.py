"""Entry point of the `tallystick` command. `cli.command_table` lists its commands."""

import atexit
import gc
import signal
import sys
import threading

_HAS_DEFAULT_SIGINT = (
    signal.getsignal(signal.SIGINT) is signal.default_int_handler
    and threading.current_thread() is threading.main_thread()
)
if _HAS_DEFAULT_SIGINT:
    # during the imports, Ctrl-C exits without a traceback
    signal.signal(signal.SIGINT, signal.SIG_DFL)
gc.disable()  # the imports leave almost no garbage

from typing import Annotated

import typer

from tallystick import __version__
from tallystick.cli.command_groups import RootGroup, command_group
from tallystick.cli.command_table import COMMANDS
from tallystick.cli.wallet_support.interrupts import (
    is_single_command_process,
    mark_single_command_process,
)

gc.enable()
if _HAS_DEFAULT_SIGINT:
    signal.signal(signal.SIGINT, signal.default_int_handler)

app = command_group(
    "Settle payments between banks, with outcomes that can be verified offline.",
    RootGroup,
)


def _show_version(requested: bool) -> None:
    if requested:
        typer.echo(f"tallystick {__version__}")
        raise typer.Exit


@app.callback()
def _root(
    context: typer.Context,
    version: Annotated[
        bool,
        typer.Option("--version", callback=_show_version, is_eager=True, help="Show the version."),
    ] = False,
) -> None:
    if is_single_command_process() and COMMANDS[str(context.invoked_subcommand)].may_log:
        _send_logs_to_standard_error()


def _send_logs_to_standard_error() -> None:
    """Replace structlog's default of standard output, which programs parse."""
    import structlog  # slow, because it imports rich and pygments

    structlog.configure(logger_factory=structlog.PrintLoggerFactory(sys.stderr))


def main() -> None:
    """Run the `tallystick` console script."""
    gc.set_threshold(200_000)  # a short command ends before its first collection
    atexit.register(gc.freeze)  # collecting the modules at exit takes longer than most commands
    mark_single_command_process()
    app()


if __name__ == "__main__":
    main()
