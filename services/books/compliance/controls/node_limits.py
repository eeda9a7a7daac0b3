"""Reads from the nodes what only the ledger's state contains: the usage of an account's limit rows.

The request carries the service's own token, so the caller must check what the viewer may see.
"""

import asyncio
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import structlog
from msgspec import Struct

from tallystick.wallet.client import Wallet
from tallystick.wallet.errors import WalletError
from tallystick.wallet.transport.network_file import NetworkFile
from tallystick.wallet.transport.responses import read_json
from tallystick.wallet.verification.network_follower import reload_network

TIMEOUT_S: Final = 3.0

_log = structlog.get_logger("tallystick.books.pages")


class RowUsage(Struct, frozen=True):
    """How much of a limit row is used. The fields are those of the node's API."""

    asset: str
    source: str
    measure: str
    period: str
    per_customer: bool
    used: int | None
    counted_since_ms: int | None


class AccountUsage(Struct, frozen=True):
    """One node's report on an account, without proof."""

    height: int
    limits: tuple[RowUsage, ...]


@dataclass(frozen=True, slots=True)
class UsageReader:
    """Reads `AccountUsage` from any available node."""

    network: NetworkFile
    token_file: Path

    async def __call__(self, account: bytes) -> AccountUsage | None:
        """Return an account's usage, or None if no node provides it in time."""
        try:
            token = (await asyncio.to_thread(self.token_file.read_text)).strip()
            async with (
                Wallet(reload_network(self.network), token=token) as wallet,
                asyncio.timeout(TIMEOUT_S),
            ):
                return await wallet.reader.fetch_newest(
                    f"/v1/accounts/{account.hex()}/limits",
                    lambda _, response: read_json(response, AccountUsage),
                    lambda usage: usage.height,
                )
        except (WalletError, OSError) as error:
            _log.warning("cannot read the usage of limits", error=str(error) or "timeout")
            return None
