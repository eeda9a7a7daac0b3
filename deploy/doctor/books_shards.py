"""Checks that the books instances in a network file cover every bank."""

import asyncio
from contextlib import suppress
from pathlib import Path

from tallystick.deploy.credentials.token_files import load_token_file
from tallystick.deploy.doctor.findings import Finding, error_finding, ok_finding, warning_finding
from tallystick.network.proofs.admissions import list_known_banks
from tallystick.network.wire.bank_directory import Banks
from tallystick.wallet.client import Wallet
from tallystick.wallet.errors import BadFile, WalletError
from tallystick.wallet.transport.network_file import NetworkFile

_SUBJECT = "books shards"


def diagnose_shards(path: Path, token_path: Path | None = None) -> Finding:
    """Return the finding for the `book_shards` of a network file.

    With a token, the check includes the banks that were admitted after genesis.
    """
    try:
        network = NetworkFile.load(path)
    except BadFile as error:
        return error_finding("network file", error.message)
    if network.confidential:  # a bank's file lists only its own books, and operators need none
        return ok_finding(_SUBJECT, f"feed books listed: {len(network.book_shards) or 'none'}")
    if not network.book_shards:
        suffix = ", and full books serve every bank" if network.books else ""
        return ok_finding(_SUBJECT, f"none are listed{suffix}")
    covered_ids = {bank for shard in network.book_shards for bank in shard.banks}
    banks = _load_banks(network, token_path)
    missing_names = ", ".join(bank.name for bank in banks if bank.id not in covered_ids)
    unknown_ids = sorted(str(bank) for bank in covered_ids if bank not in banks)
    if unknown_ids and not missing_names:
        message = f"a shard lists bank {', '.join(unknown_ids)}, which is not known to exist"
        remedy = (
            "correct the number, unless the bank joins later; pass --as to check admitted banks"
        )
        return warning_finding(_SUBJECT, message, remedy)
    if not missing_names:
        return ok_finding(_SUBJECT, f"all {len(covered_ids)} banks have a shard")
    remedy = "add each to a shard's `banks`, in books.toml and under `book_shards`, and rebuild it"
    if network.books:
        return warning_finding(
            _SUBJECT, f"no shard covers {missing_names}; full books serve them", remedy
        )
    return error_finding(
        _SUBJECT, f"no shard covers {missing_names}, and no full books are listed", remedy
    )


def _load_banks(network: NetworkFile, token_path: Path | None) -> Banks:
    async def fetch_banks(path: Path) -> Banks:
        async with Wallet(network, token=load_token_file(path)) as wallet:
            return await wallet.learn_banks()

    if token_path is not None:
        with suppress(WalletError):  # the check of the seeds reports it
            return asyncio.run(fetch_banks(token_path))
    return list_known_banks(network.genesis)
