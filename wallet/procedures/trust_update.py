"""Brings trust.json up to date, so that proofs can be verified offline."""

from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from tallystick.network.proofs.admissions import verify_admission
from tallystick.network.proofs.trust import Trust, get_shared_trust
from tallystick.network.wire.errors import Refused
from tallystick.wallet.client import Wallet
from tallystick.wallet.errors import BadFile
from tallystick.wallet.transport.network_file import FILE_BYTES_MAX, read_size_limited_file
from tallystick.wallet.transport.trust_file import save_trust
from tallystick.wallet.verification.epoch_download import download_epoch_steps
from tallystick.wallet.verification.proof_files import receipt_from_bytes


class TrustUpdate(NamedTuple):
    """The saved file, its last epoch, the number of new epochs and the admitted banks' names."""

    path: Path | None
    epoch: int
    added_count: int
    banks: list[str]


async def update_trust_file(wallet: Wallet, admissions: Sequence[Path]) -> TrustUpdate:
    """Verify and store the validator set changes, and the receipts of these admissions."""
    trust = get_shared_trust(wallet.network.genesis)
    stored_epoch = trust.epoch
    await download_epoch_steps(wallet.endpoints, trust, None)
    added_count = trust.epoch - stored_epoch
    banks = [_add_admission(trust, file) for file in admissions]
    return TrustUpdate(save_trust(trust.genesis), trust.epoch, added_count, banks)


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
