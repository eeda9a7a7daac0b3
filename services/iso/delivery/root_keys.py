"""Looks up the current keys of a bank's root account, which authorize its gateway descriptor."""

import asyncio
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final, NamedTuple, Protocol

from tallystick.common.errors import OperationalError
from tallystick.network.wire.bank_directory import Bank, Banks
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.wallet.errors import WalletError
from tallystick.wallet.verification.payee_credentials import Badges

ROOT_KEYS_CACHE_S: Final = 60.0
"""Cache lifetime. A descriptor may remain valid for this long after its signing keys are
replaced.
"""
REFRESH_AGE_S: Final = 45.0
"""The age from which a use of cached keys has them read again in the background."""


class RootKeys(NamedTuple):
    """The keys and signature threshold of a bank's root account."""

    keys: tuple[bytes, ...]
    threshold: int


class RootKeySource(Protocol):
    """A source of the current keys of banks' root accounts."""

    async def fetch_root_keys(self, bank: int) -> RootKeys:
        """Return the current keys of a bank's root account.

        Raises:
            Refused: BAD_FIELD if the network has no such bank.
            OperationalError: The ledger cannot be queried.
        """
        ...

    async def list_banks(self) -> Banks:
        """Return the current banks. Raises `OperationalError` if the ledger cannot be queried."""
        ...


class BankReader(Protocol):
    """The part of a wallet that is needed to find a bank and its keys."""

    badges: Badges

    async def learn_banks(self) -> Banks: ...
    async def find_bank(self, name_or_id: str | int) -> Bank | None: ...


class LedgerRootKeys:
    """Caches the keys of root accounts that f+1 validators report.

    A proof of the account would require the right to read the other bank's balance.
    """

    def __init__(
        self,
        wallet: BankReader,
        clock_s: Callable[[], float] = time.monotonic,
    ) -> None:
        self._wallet = wallet
        self._clock_s = clock_s
        self._cache: dict[int, tuple[float, RootKeys]] = {}
        self._due_banks = set[int]()
        self._has_due_banks = asyncio.Event()

    async def fetch_root_keys(self, bank: int) -> RootKeys:
        read_s, keys = self._cache.get(bank, (float("-inf"), None))
        age_s = self._clock_s() - read_s
        if keys is None or age_s >= ROOT_KEYS_CACHE_S:
            return await self._query_validators(bank)
        if age_s >= REFRESH_AGE_S:
            self._due_banks.add(bank)
            self._has_due_banks.set()
        return keys

    async def refresh_used_keys(self) -> None:
        """Read the keys that are about to expire, one bank at a time, until cancelled.

        Each query connects to every validator, so thirty concurrent ones would stall payments.
        """
        while True:
            await self._has_due_banks.wait()
            self._has_due_banks.clear()
            for bank in sorted(self._due_banks):
                with suppress(OperationalError, Refused):  # callers get it once the keys expire
                    await self._query_validators(bank)
                self._due_banks.remove(bank)

    async def _query_validators(self, bank: int) -> RootKeys:
        """Read and cache a bank's keys. They date from the start of the query, so that a slow one
        neither extends the life of replaced keys nor overwrites a later result.
        """
        started_s = self._clock_s()
        try:
            if await self._wallet.find_bank(bank) is None:
                raise Refused(RejectReason.BAD_FIELD, f"the network has no bank {bank}")
            reported = await self._wallet.badges.fetch_keys(bank)
        except WalletError as error:
            raise OperationalError(
                f"cannot read the keys of bank {bank} from the ledger: {error.message}"
            ) from None
        keys = RootKeys(tuple(sorted(reported.keys)), reported.threshold)
        read_s, cached_keys = self._cache.get(bank, (started_s, keys))
        if read_s > started_s:
            return cached_keys
        self._cache[bank] = started_s, keys
        return keys

    async def list_banks(self) -> Banks:
        try:
            return await self._wallet.learn_banks()
        except WalletError as error:
            message = f"cannot read the list of banks from the ledger: {error.message}"
            raise OperationalError(message) from None
