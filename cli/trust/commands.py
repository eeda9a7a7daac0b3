"""The `tallystick network trust` command, which prepares a folder for offline verification."""

from pathlib import Path
from typing import Annotated

import typer

from tallystick.cli.wallet_support.options import Json, Reader
from tallystick.cli.wallet_support.output import show_json
from tallystick.network.proofs.admissions import verify_admission
from tallystick.network.proofs.trust import Trust, get_shared_trust
from tallystick.network.wire.errors import Refused
from tallystick.wallet.client import Wallet
from tallystick.wallet.errors import BadFile
from tallystick.wallet.transport.network_file import FILE_BYTES_MAX, read_size_limited_file
from tallystick.wallet.transport.trust_file import save_trust
from tallystick.wallet.verification.epoch_download import download_epoch_steps
from tallystick.wallet.verification.proof_files import receipt_from_bytes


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

    async def fetch_changes(wallet: Wallet) -> tuple[Trust, int]:
        trust = get_shared_trust(wallet.network.genesis)
        stored_epoch = trust.epoch
        await download_epoch_steps(wallet.endpoints, trust, None)
        return trust, trust.epoch - stored_epoch

    trust, added_count = reader.run(fetch_changes, key=False)
    banks = [_add_admission(trust, file) for file in admissions or ()]
    path = save_trust(trust.genesis)
    if json:
        show_json({"file": str(path), "epoch": trust.epoch, "added": added_count, "banks": banks})
    else:
        typer.echo(f"{path} has the validator sets up to epoch {trust.epoch} ({added_count} new).")
        for name in banks:
            typer.echo(f"It has the admission of {name}.")


def _add_admission(trust: Trust, file: Path) -> str:
    receipt = receipt_from_bytes(read_size_limited_file(file, FILE_BYTES_MAX))
    try:
        bank = verify_admission(receipt, trust.genesis)
    except Refused as error:
        raise BadFile(
            f"{file} does not prove an admission: {error.detail}",
            hint="Ask the governor for the receipt of the bank's admission.",
        ) from None
    trust.add_admission(receipt)
    return bank.name
