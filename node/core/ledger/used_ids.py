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


class TakenIds:
    """The idempotency keys that transactions in final blocks have used.

    Each key is the account followed by the transaction's id, 52 bytes in total.
    """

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
        """Return the digest of the final transaction that used this idempotency key, or None if the
        key is unused.

        A use in a block older than `since_ms` is ignored.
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
        """Look up several idempotency keys, and map each used key to the digest of the transaction
        that used it.
        """
        asked = {schema.TAKEN + key: key for key in keys - self._absent}
        if not asked:
            return {}
        absent = self._lacking(asked.keys())
        found = {
            key: self.taken_by(key, since_ms) for row, key in asked.items() if row not in absent
        }
        return {key: digest for key, digest in found.items() if digest is not None}

    def watch(self, keys: AbstractSet[bytes]) -> dict[bytes, bytes]:
        """Look up the idempotency keys of transactions that are entering the mempool, and return
        the used ones with their transaction digests.

        The unused keys are cached until `unwatch` is called.
        """
        found = self.taken(keys)
        self._absent |= keys - found.keys()
        return found

    def unwatch(self, keys: Iterable[bytes]) -> None:
        """Stop caching these idempotency keys as unused, because their transactions have left the
        mempool or have just become final.
        """
        self._absent.difference_update(keys)

    def may_be_retaken(self, time_ms: int) -> bool:
        """Return whether an idempotency key that was used at the given time may since have expired
        and been reused by another transaction.

        The result is False only if this process has itself executed every block that could have
        reused it. Safe to call from any thread.
        """
        return self._retaken_up_to > 0 or time_ms + self._reserved_ms < self.began_ms

    def without_retaken(self, pairs: Pairs, read_at: int) -> Pairs:
        """Filter a set of pruning deletions so that it does not delete idempotency keys that were
        reused after the set was computed.

        `read_at` is the block height at which `pairs` was computed.
        """
        if self._retaken_up_to <= read_at:
            return pairs
        return pruning_boundary.without_retaken(pairs, read_at, self._row)
