"""Looks up which transaction has consumed an idempotency key (account, id), so that a payment
settles at most once however often it is submitted.

Nearly every id that is looked up is unused, so that result is cached while the transaction is
pending. This module also tracks whether ids may have been reused after their reservation expired.
`contracts.deadlines` defines how long an id is reserved, and `node.core.ledger.pruning_boundary` covers the
deletion of its row.
"""

from collections.abc import Callable, Iterable
from collections.abc import Set as AbstractSet

from tallystick.node.core.ledger import pruning_boundary, schema
from tallystick.node.core.ports import Pairs


class TakenIds:
    """The used ids of one certified ledger. Each key is account ‖ id (52 bytes)."""

    __slots__ = ("_absent", "_highest", "_lacking", "_reserved_ms", "_retaken_up_to", "_row", "began_ms")  # fmt: skip

    def __init__(
        self,
        row: Callable[[bytes], bytes | None],
        lacking: Callable[[AbstractSet[bytes]], AbstractSet[bytes]],
        highest: Callable[[], int],
        reserved_ms: int,
    ) -> None:
        """Create the lookup.

        `row` and `lacking` read certified rows (see `Store`). `highest` returns the height of the
        highest executed block, final or not. `reserved_ms` is how long a used id stays reserved.
        """
        self._row = row
        self._lacking = lacking
        self._highest = highest
        self._reserved_ms = reserved_ms
        self.began_ms = 0
        """Block time when this process started. The process has executed all later blocks
        itself.
        """
        self._absent: set[bytes] = set()
        """Keys of pending transactions that are known to be unused."""
        self._retaken_up_to = 0
        """No executed block above this height has reused an id."""

    def taken_by(self, key: bytes, since_ms: int = 0) -> bytes | None:
        """Return the digest of the transaction that consumed `key` in a certified block at or after
        `since_ms`, or None.
        """
        if key in self._absent:
            return None
        stored = self._row(schema.TAKEN + key)
        if stored is None:
            return None
        if schema.place_in(stored, 32)[2] < since_ms:
            # The block being executed builds on one of the layers, which may be far above the last
            # final block.
            self._retaken_up_to = 1 + self._highest()
            return None
        return stored[:32]

    def taken(self, keys: AbstractSet[bytes], since_ms: int = 0) -> dict[bytes, bytes]:
        """Return the `id_conflict_message` digest for each of `keys` that has been consumed."""
        asked = {schema.TAKEN + key: key for key in keys - self._absent}
        if not asked:
            return {}
        absent = self._lacking(asked.keys())
        found = {
            key: self.taken_by(key, since_ms) for row, key in asked.items() if row not in absent
        }
        return {key: digest for key, digest in found.items() if digest is not None}

    def watch(self, keys: AbstractSet[bytes]) -> dict[bytes, bytes]:
        """Look up the keys of transactions that are entering the mempool, like `taken`, and cache
        the unused ones until `unwatch` is called.
        """
        found = self.taken(keys)
        self._absent |= keys - found.keys()
        return found

    def unwatch(self, keys: Iterable[bytes]) -> None:
        """Remove keys from the cache of unused keys, because their transactions have left the
        mempool or have just consumed them.
        """
        self._absent.difference_update(keys)

    def may_be_retaken(self, time_ms: int) -> bool:
        """Return whether an id consumed by a block at `time_ms` may have been reused by a later
        block.

        The result is False only if this process has itself executed every block that could have
        reused it. Safe to call from any thread.
        """
        return self._retaken_up_to > 0 or time_ms + self._reserved_ms < self.began_ms

    def without_retaken(self, pairs: Pairs, read_at: int) -> Pairs:
        """Return the deletions in `pairs`, which were computed at height `read_at`, except those of
        ids that have been reused since.
        """
        if self._retaken_up_to <= read_at:
            return pairs
        return pruning_boundary.without_retaken(pairs, read_at, self._row)
