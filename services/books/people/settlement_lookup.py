"""Asks the validators for the settlement accounts of banks whose roles a shard does not store."""

import asyncio
from collections.abc import Collection
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.wallet.client import Wallet
from tallystick.wallet.errors import WalletError
from tallystick.wallet.transport.network_file import NetworkFile
from tallystick.wallet.verification.network_follower import reload_network
from tallystick.wallet.verification.settlement_accounts import fetch_settlement_account

TIMEOUT_S: Final = 15.0
"""Time limit for one bank. A client waits 30 seconds for its import."""


@dataclass(frozen=True, slots=True)
class SettlementAccountReader:
    """A `SettlementLookup` that uses the books service's own token."""

    network: NetworkFile
    token_file: Path

    async def __call__(self, banks: Collection[int]) -> dict[int, bytes]:
        """Raises `Refused(NOT_READY)` if the validators do not respond."""
        accounts: dict[int, bytes] = {}
        try:
            token = (await asyncio.to_thread(self.token_file.read_text)).strip()
            async with Wallet(reload_network(self.network), token=token) as wallet:
                for bank in sorted(banks):
                    accounts[bank] = await fetch_settlement_account(
                        wallet.endpoints, wallet.checker, bank, TIMEOUT_S
                    )
        except (WalletError, OSError) as error:
            cause = error.message if isinstance(error, WalletError) else error.strerror
            raise Refused(
                RejectReason.NOT_READY,
                f"The books service cannot check other banks' accounts: {cause}. Nothing was "
                "changed; try again.",
            ) from None
        return accounts
