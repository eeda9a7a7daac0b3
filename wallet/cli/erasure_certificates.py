"""The command `tallystick people certify`: the hash of an erasure's certificate goes on the ledger, under the bank's own signature."""

from hashlib import sha256
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from tallystick.wallet.cli.option_groups import grouped
from tallystick.wallet.cli.options import TIMEOUT_S, Json, Payer, Timeout
from tallystick.wallet.cli.output import telling
from tallystick.wallet.cli.submission import send

if TYPE_CHECKING:
    from tallystick.wallet.client import Wallet
    from tallystick.wallet.core.outcomes import Outcome


@grouped
def certify(
    certificate: Annotated[Path, typer.Argument(help="As `people erase` wrote it.")],
    *,
    who: Payer,
    timeout: Timeout = TIMEOUT_S,
    json: Json = False,
) -> None:
    """Put a certificate's SHA-256 on the ledger, so that it can never be made later or changed.

    No money moves: the bank's account gets the keys that it has, by a transaction whose payload_root is the hash, and whose id it is as well.
    """
    with telling(json):
        digest = sha256(certificate.read_bytes()).digest()

    async def call(wallet: "Wallet") -> "Outcome":
        now = await wallet.balance()
        return await wallet.replace_keys(
            now.keys, now.threshold, payload_root=digest, id=digest.hex(), timeout_s=timeout
        )

    send(who, call, json, digest.hex())
