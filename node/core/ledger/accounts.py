"""Reads certified accounts from the database, with an in-memory cache of frequently used ones."""

from collections.abc import Callable, Iterable, Mapping
from itertools import islice
from typing import Final

import msgspec
from msgspec import Struct

from tallystick.contracts.state import Account, account_key
from tallystick.network.proofs.state_map import blinded_leaves
from tallystick.node.core.ledger import schema

BUSY_MAX: Final = 24_576
"""Maximum number of cached accounts that send or receive payments repeatedly. Each takes about 800
bytes.
"""

LATELY_MAX: Final = 4_096
"""Maximum number of recently read accounts to cache, and of recently changed account ids to track.
With a million accounts, both are evicted quickly. The limit is small so that memory is reused while
it is still in the CPU cache: at 32,768, a payment cost 10% more.
"""


class AccountRow(Struct, array_like=True, frozen=True):
    """The database row of an account."""

    height: int
    """Height of the block that last wrote the account."""
    seed: bytes
    value: bytes


decode_row: Callable[[bytes], AccountRow] = msgspec.msgpack.Decoder(AccountRow).decode


def leaves_of(rows: Iterable[tuple[bytes, AccountRow]]) -> dict[bytes, bytes]:
    """Return each account's leaf hash in the state Merkle tree, indexed by the hash of the
    account's key.
    """
    return blinded_leaves(
        [(account_key(name), row.value, row.seed, row.height) for name, row in rows]
    )


class Accounts:
    """Cached read access to the certified accounts of one ledger."""

    __slots__ = ("_busy", "_changed", "_fetched", "_read", "_row", "_rows")

    def __init__(
        self,
        row: Callable[[bytes], bytes | None],
        rows: Callable[[set[bytes]], dict[bytes, bytes]] = lambda _: {},
    ) -> None:
        """Create an empty account cache on top of the given database read functions.

        `row` reads one certified row, durable or not, and `rows` reads several in bulk.
        """
        self._row = row
        self._rows = rows
        self._fetched: dict[bytes, bytes] = {}
        """Rows prefetched by `fetch`."""
        # An account is in at most one of these two caches. Otherwise a stale version would reappear
        # when the newer one is evicted.
        self._busy: dict[bytes, Account] = {}
        self._read: dict[bytes, Account] = {}
        self._changed: dict[bytes, None] = {}
        """Ids of accounts that a recent block changed. Their contents are not cached: few are read
        again before eviction, and caching them made a payment 2% more expensive.
        """

    def get(self, account: bytes) -> Account | None:
        """Return the account, or None if it does not exist. Callers must not modify it."""
        found = self._busy.get(account) or self._read.get(account)
        if found is None:
            row = self.row(account)
            if row is None:
                return None
            found = self._read[account] = Account.decode_own(row.value, row.seed)
            if len(self._read) > LATELY_MAX:
                _trim(self._read, LATELY_MAX)
        return found

    def fetch(self, accounts: set[bytes]) -> None:
        """Prefetch the rows of accounts that are about to be used, because a bulk read is
        faster.
        """
        missing = accounts.difference(self._busy, self._read)
        self._fetched = self._rows({schema.ACCOUNT + account for account in missing})

    def row(self, account: bytes) -> AccountRow | None:
        """Return the account's database row, or None. `account` may be arbitrary bytes."""
        if len(account) != 20:
            return None
        name = schema.ACCOUNT + account
        stored = self._fetched.pop(name, None) or self._row(name)
        return None if stored is None else decode_row(stored)

    def update(self, changed: Mapping[bytes, Account]) -> None:
        """Update the cache with the accounts that a final block changed.

        An account that also changed in another recent block is promoted to the cache of frequently
        used accounts.
        """
        busy, once, read = self._busy, self._changed, self._read
        self._fetched = {}
        for name, account in changed.items():
            read.pop(name, None)
            if name in busy:
                busy[name] = account
            elif name in once:
                del once[name]
                busy[name] = account
            else:
                once[name] = None
        _trim(busy, BUSY_MAX)
        _trim(once, LATELY_MAX)


def _trim(kept: dict[bytes, Account] | dict[bytes, None], most: int) -> None:
    """Evict the oldest entries if there are more than `most`, with some slack so that eviction is
    infrequent.
    """
    surplus = len(kept) - most
    if surplus > 0:
        for account in list(islice(kept, surplus + most // 8)):
            del kept[account]
