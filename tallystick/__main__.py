"""Entry point of the `tallystick` command: the wallet commands, plus the node commands if the node
package is installed.
"""

import signal
import threading

_HAS_DEFAULT_SIGINT = (
    signal.getsignal(signal.SIGINT) is signal.default_int_handler
    and threading.current_thread() is threading.main_thread()
)
if _HAS_DEFAULT_SIGINT:
    # during the imports, Ctrl-C exits without a traceback
    signal.signal(signal.SIGINT, signal.SIG_DFL)

import sys
from copy import copy
from typing import Annotated

import typer

from tallystick import __version__
from tallystick.cli.checkpoint import commands as checkpoints
from tallystick.cli.earlier_names import CommandWithEarlierFlags
from tallystick.cli.evidence import commands as evidence
from tallystick.cli.iso import commands as iso
from tallystick.cli.level import commands as protocol_upgrade
from tallystick.cli.members import commands as members
from tallystick.cli.personal_data import erasure_certificates
from tallystick.cli.trust.commands import update_trust
from tallystick.cli.wallet_commands import register_commands
from tallystick.cli.wallet_support.help_sections import SectionedHelp
from tallystick.cli.wallet_support.interrupts import mark_single_command_process

if _HAS_DEFAULT_SIGINT:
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


PLYVEL_MISSING_MESSAGE = """\
This needs a node's database, plyvel, which is not installed. Where Python has no wheel of it (3.13), it is compiled:
    sudo apt-get install g++ libleveldb-dev python3-dev        # on Debian
    pip install "plyvel<2"\
"""


def _show_version(requested: bool) -> None:
    if requested:
        typer.echo(f"tallystick {__version__}")
        raise typer.Exit


@app.callback()
def _root(
    version: Annotated[
        bool,
        typer.Option("--version", callback=_show_version, is_eager=True, help="Show the version."),
    ] = False,
) -> None:
    pass


def _register_node_commands() -> None:
    """Register the node commands. Skip them in a wallet-only installation, but raise if any other
    module is missing.
    """
    try:
        import tallystick.cli.operator_commands as operator_cli
    except ModuleNotFoundError as error:
        if error.name != "tallystick.node":
            raise
        network = typer.Typer(
            no_args_is_help=True, help="Show and upgrade the network's protocol level."
        )
        network.add_typer(protocol_upgrade.app, name="level")
        network.command("trust")(update_trust)
        app.add_typer(network, name="network")
        return
    from tallystick.cli.node.key_rotation import rotate_keys

    members.app.command("rotate-keys")(rotate_keys)
    operator_cli.network_app.add_typer(protocol_upgrade.app, name="level")
    operator_cli.network_app.command("trust")(update_trust)
    operator_cli.network_app.add_typer(operator_cli.edge_app, name="edge")
    operator_cli.network_app.command("alarms", cls=CommandWithEarlierFlags)(
        operator_cli.write_alarms
    )
    app.add_typer(operator_cli.audit_app, name="audit")
    app.add_typer(operator_cli.books_app, name="books")
    app.add_typer(operator_cli.cases_app, name="cases")
    app.add_typer(operator_cli.compliance_app, name="compliance")
    app.add_typer(operator_cli.fraud_app, name="fraud")
    app.add_typer(operator_cli.ledger_app, name="ledger")
    app.add_typer(operator_cli.liquidity_app, name="liquidity")
    app.add_typer(operator_cli.network_app, name="network")
    app.add_typer(operator_cli.node_app, name="node")
    app.add_typer(operator_cli.observer_app, name="observer")
    operator_cli.people_app.command("certify")(erasure_certificates.certify)
    app.add_typer(operator_cli.people_app, name="personal-data")
    app.add_typer(operator_cli.people_app, name="people", hidden=True)
    app.add_typer(operator_cli.recover_app, name="recover")
    app.add_typer(operator_cli.relay_app, name="relay")
    app.add_typer(operator_cli.rules_app, name="rules")
    app.add_typer(operator_cli.web3_app, name="web3")
    app.command("doctor")(operator_cli.doctor)
    app.command("why-stalled")(operator_cli.why_stalled)
    evidence.app.command("list")(operator_cli.list_evidence)
    iso.app.command("run")(operator_cli.run_iso)
    iso.app.command("descriptor")(operator_cli.create_gateway_descriptor)
    iso.app.command("card", hidden=True)(operator_cli.create_gateway_descriptor)
    iso.app.command("trust")(operator_cli.trust_gateway)
    iso.app.command("know", hidden=True)(operator_cli.trust_gateway)
    iso.app.command("prove")(operator_cli.prove_message)
    iso.app.command("send")(operator_cli.send_messages)
    iso.app.command("install")(operator_cli.install_hub)
    iso.app.command("report")(operator_cli.report_account)
    checkpoints.app.command("show")(operator_cli.show_checkpoint)


def _select_app(args: list[str]) -> typer.Typer:
    """Return `app` with only the group that a command line names, if it names one. Typer would
    otherwise build every command's parser, which takes a quarter of the startup time.
    """
    groups = [group for group in app.registered_groups if [group.name] == args[:1]]
    if not groups:
        return app
    reduced = copy(app)
    reduced.registered_groups, reduced.registered_commands = groups, []
    return reduced


def main() -> None:
    """Run the `tallystick` console script."""
    mark_single_command_process()
    try:
        register_commands(app)
        _register_node_commands()
    except KeyboardInterrupt:
        sys.exit(130)
    try:
        _select_app(sys.argv[1:])()
    except ModuleNotFoundError as error:
        if error.name != "plyvel":
            raise
        typer.echo(PLYVEL_MISSING_MESSAGE, err=True)
        sys.exit(1)


if __name__ == "__main__":
    main()
