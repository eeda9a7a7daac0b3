"""Reads certified accounts from the database, with an in-memory cache of frequently used ones."""

from collections.abc import Callable, Iterable, Mapping
from itertools import islice
from typing import Final

import msgspec
from msgspec import Struct

from tallystick.contracts.state import Account, account_key
from tallystick.network.proofs.state_map import blinded_leaves
from tallystick.node.core.ledger import schema

HOT_ACCOUNTS_MAX: Final = 24_576
"""Maximum number of cached accounts that send or receive payments repeatedly. Each takes about 800
bytes.
"""

RECENT_ACCOUNTS_MAX: Final = 4_096
"""Maximum number of recently read accounts to cache, and of recently changed account ids to track.
With a million accounts, both are evicted quickly. The limit is small so that memory is reused while
it is still in the CPU cache: at 32,768, a payment cost 10% more.
"""


class AccountRow(Struct, array_like=True, frozen=True):
    height: int
    """Height of the block that last wrote the account."""
    seed: bytes
    value: bytes


decode_row: Callable[[bytes], AccountRow] = msgspec.msgpack.Decoder(AccountRow).decode


def compute_account_leaves(rows: Iterable[tuple[bytes, AccountRow]]) -> dict[bytes, bytes]:
    """Return each account's leaf hash in the state Merkle tree, indexed by the hash of the
    account's key.
    """
    return blinded_leaves(
        [(account_key(account_id), row.value, row.seed, row.height) for account_id, row in rows]
    )


class AccountCache:
    """Cached read access to the certified accounts of one ledger."""

    __slots__ = (
        "_changed_once",
        "_hot_accounts",
        "_prefetched_rows",
        "_read_row",
        "_read_rows",
        "_recently_read",
    )

    def __init__(
        self,
        read_row: Callable[[bytes], bytes | None],
        rows: Callable[[set[bytes]], dict[bytes, bytes]] = lambda _: {},
    ) -> None:
        """Create an empty account cache on top of the given database read functions.

        `read_row` reads one certified row, durable or not, and `rows` reads several in bulk.
        """
        self._read_row = read_row
        self._read_rows = rows
        self._prefetched_rows: dict[bytes, bytes] = {}
        """Rows loaded by `prefetch`."""
        # An account is in at most one of these two caches. Otherwise a stale version would reappear
        # when the newer one is evicted.
        self._hot_accounts: dict[bytes, Account] = {}
        self._recently_read: dict[bytes, Account] = {}
        self._changed_once: dict[bytes, None] = {}
        """Ids of accounts that a recent block changed. Their contents are not cached: few are read
        again before eviction, and caching them made a payment 2% more expensive.
        """

    def get(self, account: bytes) -> Account | None:
        """Return the account, or None if it does not exist. Callers must not modify it."""
        cached = self._hot_accounts.get(account) or self._recently_read.get(account)
        if cached is None:
            row = self.get_row(account)
            if row is None:
                return None
            cached = self._recently_read[account] = Account.decode_trusted(row.value, row.seed)
            if len(self._recently_read) > RECENT_ACCOUNTS_MAX:
                _evict_oldest(self._recently_read, RECENT_ACCOUNTS_MAX)
        return cached

    def prefetch(self, accounts: set[bytes]) -> None:
        """Prefetch the rows of accounts that are about to be used, because a bulk read is
        faster.
        """
        missing = accounts.difference(self._hot_accounts, self._recently_read)
        self._prefetched_rows = self._read_rows({schema.ACCOUNT + account for account in missing})

    def get_row(self, account: bytes) -> AccountRow | None:
        """Return the account's database row, or None. `account` may be arbitrary bytes."""
        if len(account) != 20:
            return None
        key = schema.ACCOUNT + account
        stored = self._prefetched_rows.pop(key, None) or self._read_row(key)
        return None if stored is None else decode_row(stored)

    def update(self, changed_accounts: Mapping[bytes, Account]) -> None:
        """Update the cache with the accounts that a final block changed.

        An account that also changed in another recent block is promoted to the cache of frequently
        used accounts.
        """
        hot_accounts = self._hot_accounts
        changed_once = self._changed_once
        recently_read = self._recently_read
        self._prefetched_rows = {}
        for account_id, account in changed_accounts.items():
            recently_read.pop(account_id, None)
            if account_id in hot_accounts:
                hot_accounts[account_id] = account
            elif account_id in changed_once:
                del changed_once[account_id]
                hot_accounts[account_id] = account
            else:
                changed_once[account_id] = None
        _evict_oldest(hot_accounts, HOT_ACCOUNTS_MAX)
        _evict_oldest(changed_once, RECENT_ACCOUNTS_MAX)


def _evict_oldest(cache: dict[bytes, Account] | dict[bytes, None], size_max: int) -> None:
    """Evict the oldest entries if there are more than `size_max`, with some slack so that eviction
    is infrequent.
    """
    surplus = len(cache) - size_max
    if surplus > 0:
        for account in list(islice(cache, surplus + size_max // 8)):
            del cache[account]
