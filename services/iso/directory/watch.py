"""The gateway's job that applies each new directory, and reports one that is missing."""

import asyncio
from contextlib import suppress
from pathlib import Path
from typing import Final

import structlog

from tallystick.common.errors import OperationalError
from tallystick.network.wire.errors import Refused
from tallystick.services.database.read_snapshot import Books
from tallystick.services.iso.config import IsoConfig
from tallystick.services.iso.delivery.descriptor_store import DescriptorStore
from tallystick.services.iso.delivery.root_keys import LedgerRootKeys
from tallystick.services.iso.directory.signed_file import FILE_NAME, list_bank_file_paths
from tallystick.services.iso.directory.updater import DirectoryUpdater
from tallystick.services.iso.metrics import GatewayMetrics
from tallystick.services.personal_data.vault import Vault
from tallystick.wallet.client import Wallet
from tallystick.wallet.errors import WalletError

POLL_INTERVAL_S: Final = 2.0
IDLE_POLLS_MAX: Final = 30
"""After this many polls without a changed file, the store and the books are compared again."""
RETRY_POLLS: Final = 5
START_S_MAX: Final = 5.0
"""The longest time by which the first update delays the gateway's start."""

log = structlog.get_logger("iso")


class DirectoryWatch:
    """Polls the exchange folder. Only the instance that holds the lease calls `run`."""

    def __init__(
        self,
        config: IsoConfig,
        books: Books,
        wallet: Wallet,
        vault: Vault,
        bank: int,
        metrics: GatewayMetrics,
    ) -> None:
        self._vault, self._stale = vault, metrics.directory_stale
        self._warnings: set[str] = set()
        self._updater = DirectoryUpdater(
            books=books,
            wallet=wallet,
            descriptors=DescriptorStore(books.database, wallet.digester, LedgerRootKeys(wallet)),
            bank=bank,
            exchange=config.exchange,
            imported_files=config.imported_bank_files,
            wanted_banks=config.banks,
            warn=self._warnings.add,
        )

    async def start(self) -> None:
        """Update the routes before the first payment, because the store may have been restored."""
        with suppress(TimeoutError):
            async with asyncio.timeout(START_S_MAX):
                await self.update()

    async def run(self) -> None:
        """Update the routes and the gauge until cancelled."""
        exchange = self._updater.exchange
        try:
            while True:
                versions = await asyncio.to_thread(_list_file_versions, exchange)
                is_current = await self.update()
                self._stale.set(not is_current)
                for _ in range(IDLE_POLLS_MAX if is_current else RETRY_POLLS):
                    await asyncio.sleep(POLL_INTERVAL_S)
                    if await asyncio.to_thread(_list_file_versions, exchange) != versions:
                        break
        finally:
            self._stale.set(0)

    async def update(self) -> bool:
        """Apply what has changed, and return whether the latest known directory is in force."""
        logged = set(self._warnings)
        self._warnings.clear()
        try:
            selection = await self._updater.select()
            if update := await self._updater.plan(selection, self._vault):
                await self._updater.apply(update, self._vault)
                ended = [entry.payee.bic for entry in update.write.ended]
                added = [payee.bic for payee in update.write.added]
                log.info("applied the directory", ended=ended, added=added)
        except (OperationalError, OSError, Refused, WalletError) as error:
            self._warnings.add(f"It could not be updated: {error}")
            return False
        finally:
            for warning in sorted(self._warnings - logged):
                log.warning("the directory needs attention", why=warning)
        return not selection.is_stale


def _list_file_versions(exchange: Path) -> set[tuple[Path, int, int]]:
    versions = set()
    with suppress(OSError):
        for path in exchange / FILE_NAME, *list_bank_file_paths(exchange):
            with suppress(OSError):
                status = path.stat()
                versions.add((path, status.st_ctime_ns, status.st_size))
    return versions
