"""The `tallystick network trust` command, which prepares a folder for offline verification."""

from pathlib import Path
from typing import Annotated

import typer

from tallystick.cli.wallet_support.options import Json, Reader
from tallystick.cli.wallet_support.output import show_json
from tallystick.wallet.procedures.trust_update import update_trust_file


def update_trust(
    admissions: Annotated[
        list[Path] | None,
        typer.Option(
            "--admission",
            metavar="RECEIPT",
            help="Also store the receipt of a bank's admission, so that its payment requests can be "
            "verified offline. Can be repeated.",
        ),
    ] = None,
    *,
    reader: Reader,
    json: Json = False,
) -> None:
    """Fetch and verify the validator set changes, and store them in trust.json.

    The trust.json file is stored in the same folder as genesis.json. After the 64th validator set
    change, offline verification needs both genesis.json and trust.json.
    """
    update = reader.run(lambda wallet: update_trust_file(wallet, admissions or ()), key=False)
    if json:
        show_json(
            {
                "file": str(update.path),
                "epoch": update.epoch,
                "added": update.added_count,
                "banks": update.banks,
            }
        )
    else:
        typer.echo(
            f"{update.path} has the validator sets up to epoch {update.epoch} "
            f"({update.added_count} new)."
        )
        for name in update.banks:
            typer.echo(f"It has the admission of {name}.")
