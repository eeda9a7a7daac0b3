"""Verifies a payee credential against its bank's current keys, as reported by f+1
validators: those of its root account and of its credential signer.

They also report the name of a bank that was admitted after genesis.

The keys are cached briefly. `core.payee_credential` defines the credential itself.
"""

import asyncio
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Annotated, Final

from msgspec import Meta, Struct

from tallystick.network.wire import bounds
from tallystick.network.wire.bank_directory import BankSummary
from tallystick.network.wire.eip712 import Digester
from tallystick.wallet.core.payee_credential import (
    NAME_LENGTH_MAX,
    PayeeCredential,
    RootKeys,
    check_credential_signatures,
    get_issuing_bank,
    has_enough_signatures,
)
from tallystick.wallet.errors import Denied, Unreachable, WalletError
from tallystick.wallet.transport.endpoints import Endpoint, Endpoints, Silent
from tallystick.wallet.transport.responses import HexText, read_json
from tallystick.wallet.verification.quorum import ResponseQuorum
from tallystick.wallet.verification.response_checks import Checker

ROOT_KEY_CACHE_MS: Final = 60_000
"""Cache lifetime for a bank's keys. A wallet may accept the old keys for this long after the bank
replaces them.
"""

_UNKNOWN_BANK: Final = -1

RootKeyCache = dict[int, tuple[int, RootKeys]]
"""Maps a bank's id to the time of the query and the keys that it returned."""


class _KeysResponse(Struct, frozen=True):
    keys: Annotated[tuple[HexText, ...], Meta(max_length=bounds.SIGNATURES_MAX)]
    threshold: Annotated[int, Meta(ge=1)]
    credential_signer: "_KeysResponse | None" = None
    name: Annotated[str, Meta(max_length=NAME_LENGTH_MAX)] = ""

    def to_root_keys(self) -> RootKeys:
        signer = self.credential_signer
        delegate = None if signer is None else signer.to_root_keys()
        return RootKeys(frozenset(map(bytes.fromhex, self.keys)), self.threshold, delegate)


class Badges:
    """Verifies payee credentials for one wallet, and caches the banks' keys."""

    def __init__(
        self, endpoints: Endpoints, checker: Checker, digester: Digester, now_ms: Callable[[], int]
    ) -> None:
        self._endpoints = endpoints
        self._checker = checker
        self._digester = digester
        self._now_ms = now_ms
        self.remembered: RootKeyCache = {}
        """The key cache. Wallets of the same network may share it."""
        self._loop: asyncio.AbstractEventLoop | None = None
        self._locks: dict[int, asyncio.Lock] = {}

    async def check(self, badge: PayeeCredential, timeout_s: float | None = None) -> None:
        """Verify that the bank's current keys signed a payee credential.

        Concurrent calls take turns and reuse the first response. If each queried all nodes, the TLS
        handshakes alone could exceed the timeouts.

        Raises:
            NotSent: The current keys did not sign it.
            Unreachable: Too few validators reported the keys in time.
        """
        if self._is_signed_by_cached_keys(badge):
            return
        async with self._lock_bank_lookup(badge.bank, timeout_s) as deadline_s:
            if self._is_signed_by_cached_keys(badge):
                return
            keys = await self._refresh_keys(badge.bank, deadline_s)
        check_credential_signatures(
            badge, self._checker.banks.name_of(badge.bank), keys, self._digester
        )

    async def require_bank(self, bank: int, timeout_s: float | None = None) -> None:
        """Add a bank to the wallet's directory if f+1 validators report it and it is not yet known.

        Unlike the `banks` record, this works with every token.

        Raises:
            NotSent: The network has no such bank.
            Unreachable: Too few validators responded in time.
        """
        if bank in self._checker.banks:
            return
        async with self._lock_bank_lookup(bank, timeout_s) as deadline_s:
            if bank not in self._checker.banks:
                await self._refresh_keys(bank, deadline_s)

    async def fetch_keys(self, bank: int) -> RootKeys:
        """Return a bank's current keys, bypassing the cache. Raises `Unreachable` like `check`."""
        deadline_s = time.monotonic() + self._endpoints.patience.unreachable_s
        return await self._fetch_keys(bank, deadline_s)

    @asynccontextmanager
    async def _lock_bank_lookup(self, bank: int, timeout_s: float | None) -> AsyncIterator[float]:
        """Wait for earlier lookups of a bank, and yield the deadline on the monotonic clock."""
        limit_s = self._endpoints.patience.unreachable_s if timeout_s is None else timeout_s
        deadline_s = time.monotonic() + limit_s
        # Anyone can name an unknown bank, so all of them share one lock.
        lock = self._get_lock(bank if bank in self._checker.banks else _UNKNOWN_BANK)
        try:
            async with asyncio.timeout(limit_s + self._endpoints.patience.answer_s):
                await lock.acquire()
        except TimeoutError:
            reason = "an earlier query for the bank's keys is still waiting for the validators"
            raise _unreachable_error(self._checker.banks.name_of(bank), reason) from None
        try:
            yield deadline_s
        finally:
            lock.release()

    async def _refresh_keys(self, bank: int, deadline_s: float) -> RootKeys:
        now_ms = self._now_ms()
        keys = await self._fetch_keys(bank, deadline_s)
        self.remembered[bank] = now_ms, keys
        return keys

    def _is_signed_by_cached_keys(self, badge: PayeeCredential) -> bool:
        """Return whether the payee credential is signed by its bank's cached, unexpired keys."""
        if badge.bank not in self.remembered:
            return False
        fetched_ms, keys = self.remembered[badge.bank]
        is_recent = 0 <= self._now_ms() - fetched_ms < ROOT_KEY_CACHE_MS
        return is_recent and has_enough_signatures(badge, keys, self._digester)

    def _get_lock(self, bank: int) -> asyncio.Lock:
        """Return the lock that serializes lookups of one bank's keys.

        The locks are recreated if the event loop has changed, as it does after a fork.
        """
        if self._loop is not (loop := asyncio.get_running_loop()):
            self._loop, self._locks = loop, {}
        return self._locks.setdefault(bank, asyncio.Lock())

    async def _fetch_keys(self, bank: int, deadline_s: float) -> RootKeys:
        """Return the bank's keys, retrying until `deadline_s` on the monotonic clock."""
        timeouts = self._endpoints.patience
        query = _RootKeyQuery(self._endpoints, self._checker, bank)
        pause_s = timeouts.pause_s
        while (keys := await query.run()) is None:
            if self._endpoints.closed or time.monotonic() + pause_s >= deadline_s:
                raise _unreachable_error(self._checker.banks.name_of(bank), query.failure_reason)
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, timeouts.pause_s_max)
        return keys


def _unreachable_error(bank_name: str, reason: str) -> Unreachable:
    return Unreachable(
        f"Nothing was sent: too few validators confirmed the current keys of {bank_name} ({reason})",
        hint="Repeat the call when the validators are reachable.",
    )


class _RootKeyQuery:
    """Queries all nodes for one bank's keys, and records each response by the node's TLS key."""

    def __init__(self, endpoints: Endpoints, checker: Checker, bank: int) -> None:
        self._checker = checker
        self._endpoints = endpoints
        self._bank = bank
        self._quorum = ResponseQuorum(checker, endpoints)
        self._nodes_by_keys: defaultdict[tuple[RootKeys, str], set[bytes]] = defaultdict(set)
        """The nodes by reported keys and, for a bank that is not known yet, by reported name."""
        self._is_known = bank in checker.banks
        self._nodes_without_bank: set[bytes] = set()
        self._denials: dict[bytes, Denied] = {}
        self.failure_reason = "their responses differ"

    async def run(self) -> RootKeys | None:
        """Return the keys that f+1 validators report, or None if they do not agree yet. Raise
        `Denied` if f+1 reject the token, and `NotSent` if the network has no such bank.
        """
        tasks = [
            asyncio.create_task(self._query_node(endpoint))
            for endpoint in self._endpoints.ordered()
        ]
        try:
            for completed in asyncio.as_completed(tasks):
                await completed
                for (keys, name), nodes in self._nodes_by_keys.items():
                    if self._quorum.is_reached(nodes):
                        self._add_to_directory(name)
                        return keys
        finally:
            for task in tasks:
                task.cancel()
        if self._quorum.is_reached(self._denials.keys()):
            raise next(iter(self._denials.values()))
        if not self._nodes_by_keys and self._quorum.is_reached(self._nodes_without_bank):
            get_issuing_bank(self._checker.banks, self._bank)  # raises for an unknown bank
        return None

    def _add_to_directory(self, name: str) -> None:
        banks = self._checker.banks
        if self._bank not in banks:
            summary = BankSummary(self._bank, name or banks.name_of(self._bank))
            self._checker.banks = banks.with_updates([summary])

    async def _query_node(self, endpoint: Endpoint) -> None:
        """Ask one node for the bank's keys, and record its report or its error."""
        path = f"/v1/banks/{self._bank}/keys"
        try:
            async with self._endpoints.open_fresh_connection(endpoint) as connection:
                response = await self._endpoints.call(connection, "GET", path)
        except Silent as no_response:
            self._endpoints.silent(endpoint, no_response)
            self.failure_reason = str(no_response)
            return
        if response.status == 400:
            self._nodes_without_bank.add(response.key)
        try:
            report = read_json(response, _KeysResponse)
            name = "" if self._is_known else report.name
            self._nodes_by_keys[report.to_root_keys(), name].add(response.key)
        except Denied as denied:
            self._denials[response.key] = denied
        except WalletError as error:
            self.failure_reason = f"{response.node}: {error.message}"
