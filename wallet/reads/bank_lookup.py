"""Keeps a wallet's directory of banks up to date from the proven `banks` record."""

import asyncio
import time
from typing import Final

from tallystick.network.proofs.bank_records import decode_banks
from tallystick.network.proofs.state_records import ProvenRecord
from tallystick.network.wire.bank_directory import Bank, Banks
from tallystick.wallet.errors import NotFound
from tallystick.wallet.reads.node_reader import Reader, build_record_path
from tallystick.wallet.transport.endpoints import Endpoint, HttpAnswer
from tallystick.wallet.verification.response_checks import Checker

SEARCH_INTERVAL_S: Final = 0.5
"""The minimum time between two searches for an unknown bank. Each search may query every node.
"""
_PATH: Final = build_record_path("banks")


class BankLookup:
    """Adds the banks that were admitted after genesis to `Checker.banks`."""

    def __init__(self, reader: Reader, checker: Checker) -> None:
        self._reader, self._checker = reader, checker
        self._height = 0
        self._failed_search_started_s = -SEARCH_INTERVAL_S
        self._lock: tuple[asyncio.AbstractEventLoop, asyncio.Lock] | None = None

    async def refresh(self) -> Banks:
        """Read the record, and return the updated directory."""
        await self._reader.query_newest(
            _PATH, self._apply_record, lambda record: record.block.header.height
        )
        return self._checker.banks

    async def find(self, name_or_id: str | int) -> Bank | None:
        """Return a bank, or None if no responding node can prove that it was admitted.

        Concurrent calls share a search. A call waits for the next search instead of reusing an
        older result, so that it never misses a bank that has just been admitted.
        """
        if bank := self._checker.banks.find(name_or_id):
            return bank
        called_s = time.monotonic()
        async with self._get_lock():
            # Another caller may have searched while this one waited for the lock.
            has_search_failed = self._failed_search_started_s > called_s
            if not self._checker.banks.find(name_or_id) and not has_search_failed:
                await self._search(name_or_id)
        return self._checker.banks.find(name_or_id)

    async def _search(self, name_or_id: str | int) -> None:
        """Query the nodes in turn until one lists the bank, because some may be lagging."""

        async def require_bank(endpoint: Endpoint, response: HttpAnswer) -> None:
            await self._apply_record(endpoint, response)
            if not self._checker.banks.find(name_or_id):
                raise NotFound(f"{endpoint.name} does not list the bank")

        next_search_s = self._failed_search_started_s + SEARCH_INTERVAL_S
        await asyncio.sleep(next_search_s - time.monotonic())
        started_s = time.monotonic()
        try:
            await self._reader.query_nodes(_PATH, require_bank)
        except NotFound:
            self._failed_search_started_s = started_s

    async def _apply_record(self, endpoint: Endpoint, response: HttpAnswer) -> ProvenRecord:
        """Verify a node's response, and update the directory unless it has newer data."""
        record = await self._reader.verify_record("banks", endpoint, response)
        if record.block.header.height >= self._height:
            self._height = record.block.header.height
            self._checker.banks = self._checker.banks.with_updates(decode_banks(record.value))
        return record

    def _get_lock(self) -> asyncio.Lock:
        """Return the lock of the running event loop, which changes after a fork."""
        loop = asyncio.get_running_loop()
        if self._lock is None or self._lock[0] is not loop:
            self._lock = loop, asyncio.Lock()
        return self._lock[1]
