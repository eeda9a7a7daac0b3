"""The `tallystick network trust` command, which prepares a folder for offline verification."""

from typing import TYPE_CHECKING

import typer

from tallystick.cli.wallet_support.option_groups import expand_option_groups
from tallystick.cli.wallet_support.options import Json, Reader
from tallystick.cli.wallet_support.output import report_errors, show_json

if TYPE_CHECKING:
    from tallystick.network.proofs.trust import Trust
    from tallystick.wallet.client import Wallet


@expand_option_groups
def update_trust(reader: Reader, json: Json = False) -> None:
    """Fetch and verify the validator set changes, and store them in trust.json.

    The file is stored in the same folder as genesis.json. After the 64th change, offline
    verification needs both files.
    """
    from tallystick.network.proofs.trust import get_trust
    from tallystick.wallet.transport.trust_file import save_trust
    from tallystick.wallet.verification.epoch_download import download_epoch_steps

    async def fetch_changes(wallet: "Wallet") -> "tuple[Trust, int]":
        trust = get_trust(wallet.network.genesis)
        stored_epoch = trust.epoch
        await download_epoch_steps(wallet.endpoints, trust, None)
        return trust, trust.epoch - stored_epoch

    with report_errors(json):
        trust, added_count = reader.run(fetch_changes, key=False)
        path = save_trust(trust.genesis)
        if json:
            show_json({"file": str(path), "epoch": trust.epoch, "added": added_count})
        else:
            typer.echo(
                f"{path} has the validator sets up to epoch {trust.epoch} ({added_count} new)."
            )
