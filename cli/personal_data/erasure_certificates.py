"""The `tallystick personal-data certify` command. A bank uses it to record on the ledger the hash
of an erasure certificate, a document which states that a customer's personal data was erased.
"""

from hashlib import sha256
from pathlib import Path
from typing import Annotated

import typer

from tallystick.cli.wallet_support.options import TIMEOUT_S, Json, Payer, Timeout
from tallystick.cli.wallet_support.submission import send_and_report
from tallystick.wallet.procedures.document_digests import record_digest


def certify(
    certificate: Annotated[
        Path, typer.Argument(help="Erasure certificate written by `personal-data erase`.")
    ],
    *,
    who: Payer,
    timeout: Timeout = TIMEOUT_S,
    json: Json = False,
) -> None:
    """Record an erasure certificate's SHA-256 hash on the ledger.

    The hash on the ledger proves that the erasure certificate was not backdated or altered. No
    money moves. To record the hash, the command sends a key replacement transaction that leaves the
    keys of the bank's account unchanged. The transaction's `id` and `payload_root` are both set to
    the certificate's hash.
    """
    digest = sha256(certificate.read_bytes()).digest()
    send_and_report(who, lambda wallet: record_digest(wallet, digest, timeout), json, digest.hex())
