"""Looks up which transaction has consumed an idempotency key (account, id), so that a payment
settles at most once however often it is submitted.

Nearly every id that is looked up is unused, so that result is cached while the transaction is
pending. This module also tracks whether ids may have been reused after their reservation expired.
`contracts.deadlines` defines how long an id is reserved, and `node.core.ledger.pruning_boundary`
covers the deletion of its row.
"""

from collections.abc import Callable, Iterable
from collections.abc import Set as AbstractSet

from tallystick.node.core.ledger import pruning_boundary, schema
from tallystick.node.core.ports import Pairs


class UsedIds:
    """The idempotency keys that transactions in final blocks have used.

    Each key is the account followed by the transaction's id, 52 bytes in total.
    """

    __slots__ = (
        "_find_missing",
        "_get_highest_height",
        "_get_row",
        "_reserved_ms",
        "_reused_up_to",
        "_unused_keys",
        "started_ms",
    )

    def __init__(
        self,
        get_row: Callable[[bytes], bytes | None],
        find_missing: Callable[[AbstractSet[bytes]], AbstractSet[bytes]],
        get_highest_height: Callable[[], int],
        reserved_ms: int,
    ) -> None:
        """Create the lookup.

        `get_row` and `find_missing` read certified rows (see `Store`). `get_highest_height` returns
        the height of the highest executed block, final or not. `reserved_ms` is how long a used id
        stays reserved.
        """
        self._get_row = get_row
        self._find_missing = find_missing
        self._get_highest_height = get_highest_height
        self._reserved_ms = reserved_ms
        self.started_ms = 0
        """Block time when this process started. The process has executed all later blocks
        itself.
        """
        self._unused_keys: set[bytes] = set()
        """Keys of pending transactions that are known to be unused."""
        self._reused_up_to = 0
        """No executed block above this height has reused an id."""

    def find_digest(self, key: bytes, since_ms: int = 0) -> bytes | None:
        """Return the digest of the final transaction that used this idempotency key, or None if the
        key is unused.

        A use in a block older than `since_ms` is ignored.
        """
        if key in self._unused_keys:
            return None
        row = self._get_row(schema.TAKEN + key)
        if row is None:
            return None
        _, _, used_at_ms = schema.unpack_position(row, 32)  # the position follows the digest
        if used_at_ms < since_ms:
            # The block being executed builds on one of the layers, which may be far above the last
            # final block.
            self._reused_up_to = 1 + self._get_highest_height()
            return None
        return row[:32]

    def find_used_ids(self, keys: AbstractSet[bytes], since_ms: int = 0) -> dict[bytes, bytes]:
        """Look up several idempotency keys, and map each used key to the digest of the transaction
        that used it.
        """
        keys_by_row = {schema.TAKEN + key: key for key in keys - self._unused_keys}
        if not keys_by_row:
            return {}
        missing_row_keys = self._find_missing(keys_by_row.keys())
        digests = {
            key: self.find_digest(key, since_ms)
            for row_key, key in keys_by_row.items()
            if row_key not in missing_row_keys
        }
        return {key: digest for key, digest in digests.items() if digest is not None}

    def watch(self, keys: AbstractSet[bytes]) -> dict[bytes, bytes]:
        """Look up the idempotency keys of transactions that are entering the mempool, and return
        the used ones with their transaction digests.

        The unused keys are cached until `unwatch` is called.
        """
        digests = self.find_used_ids(keys)
        self._unused_keys |= keys - digests.keys()
        return digests

    def unwatch(self, keys: Iterable[bytes]) -> None:
        """Stop caching these idempotency keys as unused, because their transactions have left the
        mempool or have just become final.
        """
        self._unused_keys.difference_update(keys)

    def may_be_reused(self, time_ms: int) -> bool:
        """Return whether an idempotency key that was used at the given time may since have expired
        and been reused by another transaction.

        The result is False only if this process has itself executed every block that could have
        reused it. Safe to call from any thread.
        """
        return self._reused_up_to > 0 or time_ms + self._reserved_ms < self.started_ms

    def exclude_reused_ids(self, deletions: Pairs, read_height: int) -> Pairs:
        """Filter a set of pruning deletions so that it does not delete idempotency keys that were
        reused after the set was computed.

        `read_height` is the block height at which `deletions` was computed.
        """
        if self._reused_up_to <= read_height:
            return deletions
        return pruning_boundary.exclude_reused_ids(deletions, read_height, self._get_row)
