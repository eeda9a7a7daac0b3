"""Verifies a payee credential (`Badge`) against its bank's current root keys, as reported by f+1
validators.

The keys are cached briefly. If the nodes are too old to report keys, the genesis keys are used.
`core.payee_credential` defines the credential itself.
"""

import asyncio
import time
from collections import defaultdict
from collections.abc import Callable
from typing import Annotated, Final

from msgspec import Meta, Struct

from tallystick.network.wire import bounds
from tallystick.network.wire.eip712 import Digester
from tallystick.network.wire.genesis import ParticipantEntry
from tallystick.wallet.core.payee_credential import (
    Badge,
    RootKeys,
    bank_of,
    check_signed,
    is_signed,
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

RootKeyCache = dict[int, tuple[int, RootKeys]]
"""Maps a bank's id to the time of the query and the keys that it returned."""


class _Answer(Struct, frozen=True):
    keys: Annotated[tuple[HexText, ...], Meta(max_length=bounds.SIGNATURES_MAX)]
    threshold: Annotated[int, Meta(ge=1)]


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

    async def check(self, badge: Badge, timeout_s: float | None = None) -> None:
        """Verify that the bank's current keys signed a payee credential.

        Concurrent calls take turns and reuse the first response. If each queried all nodes, the TLS
        handshakes alone could exceed the timeouts.

        Raises:
            NotSent: The current keys did not sign it.
            Unreachable: Too few validators reported the keys in time.
        """
        bank = bank_of(self._checker.genesis, badge.bank)
        if self._is_known(badge):
            return
        limit_s = self._endpoints.patience.unreachable_s if timeout_s is None else timeout_s
        until_s, lock = time.monotonic() + limit_s, self._lock(bank.id)
        try:
            async with asyncio.timeout(limit_s + self._endpoints.patience.answer_s):
                await lock.acquire()
        except TimeoutError:
            raise _unreachable(
                bank, "an earlier query for the bank's keys is still waiting for the validators"
            ) from None
        try:
            if self._is_known(badge):
                return
            now_ms = self._now_ms()
            keys = await self._keys_of(bank, until_s)
            self.remembered[bank.id] = now_ms, keys
        finally:
            lock.release()
        check_signed(badge, bank.name, keys, self._digester)

    def _is_known(self, badge: Badge) -> bool:
        """Return whether the payee credential is signed by its bank's cached, unexpired keys."""
        if badge.bank not in self.remembered:
            return False
        asked_ms, keys = self.remembered[badge.bank]
        is_recent = 0 <= self._now_ms() - asked_ms < ROOT_KEY_CACHE_MS
        return is_recent and is_signed(badge, keys, self._digester)

    def _lock(self, bank: int) -> asyncio.Lock:
        """Return the lock that serializes lookups of one bank's keys.

        The locks are recreated if the event loop has changed, as it does after a fork.
        """
        if self._loop is not (loop := asyncio.get_running_loop()):
            self._loop, self._locks = loop, {}
        return self._locks.setdefault(bank, asyncio.Lock())

    async def _keys_of(self, bank: ParticipantEntry, until_s: float) -> RootKeys:
        """Return the bank's keys, retrying until `until_s` on the monotonic clock."""
        patience = self._endpoints.patience
        question, pause_s = _RootKeyQuery(self._endpoints, self._checker, bank), patience.pause_s
        while (keys := await question.ask()) is None:
            if self._endpoints.closed or time.monotonic() + pause_s >= until_s:
                raise _unreachable(bank, question.silence)
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, patience.pause_s_max)
        return keys


def _unreachable(bank: ParticipantEntry, why: str) -> Unreachable:
    return Unreachable(
        f"Nothing was sent: too few validators confirmed the current keys of {bank.name} ({why})",
        hint="Repeat the call when the validators are reachable.",
    )


class _RootKeyQuery:
    """Queries all nodes for one bank's keys, and records each response by the node's TLS key."""

    def __init__(self, endpoints: Endpoints, checker: Checker, bank: ParticipantEntry) -> None:
        self._endpoints = endpoints
        self._bank = bank
        self._voices = ResponseQuorum(checker, endpoints)
        self._said: defaultdict[RootKeys, set[bytes]] = defaultdict(set)
        self._too_old: set[bytes] = set()
        self._denials: dict[bytes, Denied] = {}
        self.silence = "their responses differ"

    async def ask(self) -> RootKeys | None:
        """Return the keys that f+1 validators report, or None if they do not agree yet. Raise
        `Denied` if f+1 reject the token.
        """
        asking = [asyncio.create_task(self._one(each)) for each in self._endpoints.ordered()]
        try:
            for answered in asyncio.as_completed(asking):
                await answered
                for keys, who in self._said.items():
                    if self._voices.suffice(who):
                        return keys
        finally:
            for task in asking:
                task.cancel()
        if self._voices.suffice(self._denials.keys()):
            raise next(iter(self._denials.values()))
        # Older releases cannot report keys. Fall back to the genesis keys, unless any node reports
        # different ones.
        first = RootKeys.of(self._bank)
        agreeing = self._too_old | self._said.get(first, set())
        return first if self._said.keys() <= {first} and self._voices.suffice(agreeing) else None

    async def _one(self, endpoint: Endpoint) -> None:
        try:
            async with self._endpoints.fresh_connection(endpoint) as way:
                answer = await self._endpoints.call(way, "GET", f"/v1/banks/{self._bank.id}/keys")
        except Silent as silent:
            self._endpoints.silent(endpoint, silent)
            self.silence = str(silent)
            return
        if answer.status == 404:
            self._too_old.add(answer.key)
            return
        try:
            told = read_json(answer, _Answer)
            keys = RootKeys(frozenset(map(bytes.fromhex, told.keys)), told.threshold)
            self._said[keys].add(answer.key)
        except Denied as denied:
            self._denials[answer.key] = denied
        except WalletError as error:
            self.silence = f"{answer.node}: {error.message}"
