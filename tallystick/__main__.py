"""Entry point of the `tallystick` command: the wallet commands, plus the node commands if the node
package is installed.
"""

import signal
import threading

_LISTENS = (
    signal.getsignal(signal.SIGINT) is signal.default_int_handler
    and threading.current_thread() is threading.main_thread()
)
if _LISTENS:
    # during the imports, Ctrl-C exits without a traceback
    signal.signal(signal.SIGINT, signal.SIG_DFL)

import sys
from typing import Annotated

import typer

from tallystick import __version__
from tallystick.wallet.cli import (
    checkpoints,
    erasure_certificates,
    evidence,
    iso,
    mount,
    protocol_upgrade,
)
from tallystick.wallet.cli.help_sections import SectionedHelp
from tallystick.wallet.cli.interrupts import one_command

if _LISTENS:
    signal.signal(signal.SIGINT, signal.default_int_handler)

app = typer.Typer(
    name="tallystick",
    cls=SectionedHelp,
    no_args_is_help=True,
    add_completion=False,
    pretty_exceptions_enable=False,
    rich_markup_mode=None,
    help="Settle payments between banks, with outcomes that can be verified offline.",
)


NODE_NEEDS = """\
This needs a node's database, plyvel, which is not installed. Where Python has no wheel of it (3.13), it is compiled:
    sudo apt-get install g++ libleveldb-dev python3-dev        # on Debian
    pip install "plyvel<2"\
"""


def _version(asked: bool) -> None:
    if asked:
        typer.echo(f"tallystick {__version__}")
        raise typer.Exit


@app.callback()
def _root(
    version: Annotated[
        bool, typer.Option("--version", callback=_version, is_eager=True, help="Show the version.")
    ] = False,
) -> None:
    pass


def _mount_node() -> None:
    """Register the node commands. Skip them in a wallet-only installation, but raise if any other
    module is missing.
    """
    try:
        from tallystick.cli import (
            books_app,
            doctor,
            edge_app,
            fraud_app,
            install_hub,
            ledger_app,
            list_evidence,
            make_card,
            network_app,
            node_app,
            observer_app,
            people_app,
            prove_message,
            relay_app,
            report_account,
            rules_app,
            run_iso,
            send_messages,
            show_checkpoint,
            trust_card,
            web3_app,
            why_stalled,
            write_alarms,
        )
    except ModuleNotFoundError as error:
        if error.name not in ("tallystick.node", "tallystick.cli"):
            raise
        network = typer.Typer(
            no_args_is_help=True, help="Show and upgrade the network's protocol level."
        )
        network.add_typer(protocol_upgrade.app, name="level")
        app.add_typer(network, name="network")
        return
    network_app.add_typer(protocol_upgrade.app, name="level")
    network_app.add_typer(edge_app, name="edge")
    network_app.command("alarms")(write_alarms)
    app.add_typer(books_app, name="books")
    app.add_typer(fraud_app, name="fraud")
    app.add_typer(ledger_app, name="ledger")
    app.add_typer(network_app, name="network")
    app.add_typer(node_app, name="node")
    app.add_typer(observer_app, name="observer")
    people_app.command("certify")(erasure_certificates.certify)
    app.add_typer(people_app, name="people")
    app.add_typer(relay_app, name="relay")
    app.add_typer(rules_app, name="rules")
    app.add_typer(web3_app, name="web3")
    app.command("doctor")(doctor)
    app.command("why-stalled")(why_stalled)
    evidence.app.command("list")(list_evidence)
    iso.app.command("run")(run_iso)
    iso.app.command("card")(make_card)
    iso.app.command("trust")(trust_card)
    iso.app.command("know", hidden=True)(trust_card)
    iso.app.command("prove")(prove_message)
    iso.app.command("send")(send_messages)
    iso.app.command("install")(install_hub)
    iso.app.command("report")(report_account)
    checkpoints.app.command("show")(show_checkpoint)


def main() -> None:
    """Run the `tallystick` console script."""
    one_command()
    try:
        mount(app)
        _mount_node()
    except KeyboardInterrupt:
        sys.exit(130)
    try:
        app()
    except ModuleNotFoundError as error:
        if error.name != "plyvel":
            raise
        typer.echo(NODE_NEEDS, err=True)
        sys.exit(1)


if __name__ == "__main__":
    main()
