"""The commands `tallystick members replace` and `rotate-keys`, which run on a node's machine."""

import math
from contextlib import AbstractContextManager
from functools import partial
from typing import Annotated

import typer

from tallystick.cli.ledger.progress_output import ProgressDisplay
from tallystick.cli.operator_support.options import Config, VoteKey, load_node_settings
from tallystick.cli.operator_support.output import fail
from tallystick.cli.wallet_support.approval_option import report_approval_file
from tallystick.cli.wallet_support.options import Json, Payer, Timeout
from tallystick.cli.wallet_support.output import show_json, show_result
from tallystick.cli.wallet_support.quorum_check import ForceChange, check_quorum
from tallystick.cli.wallet_support.submission import Sending, send_and_report
from tallystick.server.config import ConfigError
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.outcomes import Outcome


def replace_validator(
    config: Config,
    spare: Annotated[int, typer.Option(help="Your bank's spare id. See `record show members`.")],
    vote_key: VoteKey = "",
    *,
    options: Payer,
    timeout: Timeout = 60.0,
    json: Json = False,
) -> None:
    """Replace your bank's lost or stopped validator with a new node, using its spare validator id.

    The command creates the new node's keys and sends the activation transaction directly to the
    other validators. After downloading the ledger, it replaces the old node and updates
    network.json. Sign with your bank's root account. Run the command again to resume after an
    interruption or once the approval file is signed.
    """
    from tallystick.deploy.validator.activation import SignaturesRequired
    from tallystick.deploy.validator.replacement import replace_with_spare
    from tallystick.server.process.log_setup import configure_logging

    configure_logging("replace", "error")
    display = ProgressDisplay(json)
    try:
        new = replace_with_spare(
            config, spare, vote_key, options.network, options, timeout or math.inf, display
        )
    except ConfigError as error:
        fail(*(f"{error.path}: {message}" for message in error.errors))
    except SignaturesRequired as required:
        report_approval_file(required.file, required.approval, json)
        typer.echo("Then run this command again.", err=True)
        raise typer.Exit from None
    if json:
        show_json({"member": spare, "config": str(new.source)})
    else:
        typer.echo(
            f"Validator {spare} is ready. Start it from {new.source}, and back up its keys. Destroy "
            "the old node's keys."
        )


def rotate_keys(config: Config, *, force: ForceChange = False, sender: Sending) -> None:
    """Rotate a running validator's vote key (in a file or an HSM) and its checkpoint key.

    Run this command on the node's machine, as the node's user. Sign with your bank's root account.
    The old keys are destroyed once the validator has voted with the new ones. To finish a rotation
    that was interrupted or needed several signatures, run the command again.
    """
    from tallystick.deploy.validator.key_rotation import KeyRotation, RotatedKeys, open_rotation

    settings = load_node_settings(config)

    def open_key_rotation(wallet: Wallet) -> AbstractContextManager[KeyRotation]:
        check_change = partial(check_quorum, wallet, force=force)
        return open_rotation(settings, wallet, sender.id, sender.timeout_s, check_change)

    async def is_on_ledger(wallet: Wallet) -> bool:
        with open_key_rotation(wallet) as rotation:
            return await rotation.is_on_ledger()

    async def rotate(wallet: Wallet) -> Outcome:
        with open_key_rotation(wallet) as rotation:
            result = await rotation.run()
        if not isinstance(result, RotatedKeys):
            return result
        entry, epoch = result
        show_result(
            sender.json,
            {"member": entry.id, "epoch": epoch, "vote_key": entry.vote_key.hex()},
            f"Validator {entry.id} votes with the key {entry.vote_key.hex()} in epoch {epoch}.",
            "The old keys are destroyed. Back up the new ones, and delete your copies of the old ones.",
        )
        raise typer.Exit

    # Finishing signs nothing, so it must work while the root keys are offline.
    options = sender.wallet_options
    needs_key = not options.run(is_on_ledger, key=False)
    send_and_report(options, rotate, sender.json, sender.id, needs_key)
