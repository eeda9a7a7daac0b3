"""The `tallystick people certify` command. A bank uses it to record on the ledger the hash of an
erasure certificate, a document which states that a customer's personal data was erased.
"""

from hashlib import sha256
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from tallystick.wallet.cli.option_groups import grouped
from tallystick.wallet.cli.options import TIMEOUT_S, Json, Payer, Timeout
from tallystick.wallet.cli.output import reporting_errors
from tallystick.wallet.cli.submission import send

if TYPE_CHECKING:
    from tallystick.wallet.client import Wallet
    from tallystick.wallet.core.outcomes import Outcome


@grouped
def certify(
    certificate: Annotated[
        Path, typer.Argument(help="Erasure certificate written by `people erase`.")
    ],
    *,
    who: Payer,
    timeout: Timeout = TIMEOUT_S,
    json: Json = False,
) -> None:
    """Record an erasure certificate's SHA-256 hash on the ledger.

    The hash on the ledger proves that the erasure certificate was not backdated or altered. No
    money moves. The command sends a key replacement that leaves the keys of the bank's account
    unchanged, with the certificate's hash as the transaction's `id` and `payload_root`.
    """
    with reporting_errors(json):
        digest = sha256(certificate.read_bytes()).digest()

    async def call(wallet: "Wallet") -> "Outcome":
        now = await wallet.balance()
        return await wallet.replace_keys(
            now.keys, now.threshold, payload_root=digest, id=digest.hex(), timeout_s=timeout
        )

    send(who, call, json, digest.hex())
