"""The `--force` option and the warnings of the commands that change the validator set."""

from typing import TYPE_CHECKING, Annotated

import typer

from tallystick.wallet.core.display_text import escape_controls
from tallystick.wallet.core.validator_changes import ValidatorChange

if TYPE_CHECKING:
    from tallystick.wallet.client import Wallet

ForceChange = Annotated[
    bool,
    typer.Option(
        "--force",
        help="Change the validator set even if the new set is not known to have a quorum, or a "
        "new validator's node does not hold its keys.",
    ),
]


async def check_quorum(wallet: "Wallet", change: ValidatorChange, force: bool) -> None:
    """Run `check_validator_change`, and print its warnings to stderr."""
    from tallystick.wallet.governance.quorum_check import check_validator_change

    await check_validator_change(wallet, change, force, _warn)


def _warn(message: str) -> None:
    typer.secho(f"warning: {escape_controls(message)}", fg="yellow", err=True)
