"""Records every transaction in a block, to prevent replays and to support proofs that a transaction
was never included. The entries are grouped by transaction deadline into time intervals called
expiry windows.

A transaction signed by the account's keys uses up its (account, id). A transaction rejected before
that point (unknown account, wrong keys, id already used) is consumed by body id only. A third
party's copy therefore never uses up the id or digest of the authentic transaction.

Each transaction adds one entry to the expiry window that contains its `valid_until` time. While a
window is open, its record holds a running hash of the entries, updated per block. Once no block can
add to it, the window is closed, and its record holds the Merkle root of the sorted entries.
Non-inclusion proofs are verified against that root.

Id retention is defined in `tallystick.contracts.deadlines` and the entry format in
`tallystick.network.proofs.expiry_windows`. Nodes provide stored entries through
`StateReader.consumed`.
"""

from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from operator import lt
from typing import Final, NamedTuple

from tallystick.contracts import outcomes
from tallystick.contracts.outcomes import Decision
from tallystick.contracts.state import BlockInput, StateReader, decode_record
from tallystick.network.proofs.expiry_windows import (
    ATTESTS,
    BYTES_ONLY,
    CLOSED_WINDOW,
    ENTRY_BYTES,
    ID_TAKEN,
    NAME_BYTES,
    OPEN_WINDOW,
    TOOK_ID,
    WAITS,
    WINDOWS_KEY,
    WINDOWS_MARK,
    ClosedWindow,
    OpenWindow,
    WindowsMark,
    next_running,
    window_key,
    window_start,
)
from tallystick.network.proofs.merkle import Peaks
from tallystick.network.proofs.receipts import Outcome
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.errors import broken, invariant, present
from tallystick.network.wire.hashing import leaf_hashes
from tallystick.network.wire.transactions import Attest
from tallystick.network.wire.transactions.codec import NUMBER_OF

WINDOWS_PER_BLOCK_MAX: Final = 64
"""The maximum number of expiry windows that one block examines. Each costs one record read.

After a one-day outage, closing the one-minute windows takes 23 blocks.
"""

TRANSACTIONS_PER_EXPIRY: Final = 4
"""A block may expire one held payment per this many transactions of its capacity.

Expiring a payment costs 30 times as much as hashing its entry.
"""

_FLAGS: Final = {
    each.reason: each.flag
    for each in (outcomes.UNKNOWN_ACCOUNT, outcomes.WRONG_KEYS, outcomes.ID_TAKEN)
}
TAKES_NO_ID: Final = frozenset(_FLAGS)
"""The numbers of the rejection reasons that leave the transaction's id unused."""


class HeldPaymentExpiry(NamedTuple):
    """The inputs needed to limit how many payments held for manual review can expire in one
    block.
    """

    decided: int
    """The number of held payments that this block's transactions resolved."""
    waits: Callable[[bytes], bool]
    """Returns whether the payment of a window entry flagged `WAITS` is still held."""


def flag_of(outcome: Outcome, controls_from: int | None = None) -> bytes:
    """Return the status byte of a transaction's replay protection entry. It records, for example,
    whether the transaction used up its id or was held for review.

    `outcome` is the outcome from the block that ordered the transaction. `controls_from` is the
    height in the ledger's `controls-from` record, if it has one. Later holds are not flagged.
    """
    if not outcome.final:
        return WAITS if controls_from is None or outcome.height < controls_from else TOOK_ID
    if outcome.kind == _ATTEST and not outcome.reason:
        return ATTESTS
    return _FLAGS.get(outcome.reason, TOOK_ID)


def consume(block: BlockInput, made: Sequence[Decision]) -> tuple[dict[int, bytes], list[bytes]]:
    """Build the replay protection entries for a block's transactions. Also return the hashes of the
    transactions that were rejected without using up their idempotency key.

    Entries are concatenated per expiry window in block order, keyed by the window's start in
    milliseconds.
    """
    window_ms = block.parameters.window_ms
    consumed: defaultdict[int, list[bytes]] = defaultdict(list)
    rejected: list[bytes] = []
    for checked, decision in zip(block.transactions, made, strict=True):
        flag = decision.flag
        if flag in _WITHOUT_ID:
            rejected.append(checked.body_id)
        pieces = consumed[checked.transaction.valid_until_ms // window_ms]
        pieces += (checked.key, checked.digest, flag, checked.body_id)
    entries = {number * window_ms: b"".join(pieces) for number, pieces in consumed.items()}
    return entries, rejected


def window_records(
    state: StateReader,
    block: BlockInput,
    consumed: Mapping[int, bytes],
    entries_max: int,
    held_expiry: HeldPaymentExpiry,
) -> tuple[dict[bytes, bytes], list[bytes]]:
    """Compute a block's changes to the replay protection state. Return the changed state records,
    and the entries of expired transactions that the block processed.

    The records cover expiry windows with new entries, windows that the block closes, and the
    `WindowsMark` that tracks closing progress. The processed entries are those hashed to close a
    window, in window order. `consumed` holds the block's entries as returned by `consume`.
    `entries_max` limits how many entries the block hashes; 0 closes no window.
    """
    mark = present(
        decode_record(WINDOWS_MARK, state.record(WINDOWS_KEY)),
        "the expiry window progress record is missing",
    )
    current_ms = window_start(block.time_ms, block.parameters.window_ms)
    records = {}
    for start_ms, entries in consumed.items():
        if start_ms < current_ms:
            broken("a transaction was ordered into a closed expiry window", start_ms=start_ms)
        key = window_key(start_ms)
        before = decode_record(OPEN_WINDOW, state.record(key)) or OpenWindow(0, 0, ZERO)
        records[key] = OPEN_WINDOW.encode(
            OpenWindow(
                before.count + len(entries) // ENTRY_BYTES,
                before.blocks + 1,
                next_running(before.running, entries),
            )
        )
    closing = _WindowCloser(state, block, mark, entries_max, held_expiry)
    if entries_max:
        closing.work()
    records.update(closing.records)
    newest_ms = max(mark.newest_ms, *consumed) if consumed else mark.newest_ms
    moved = WindowsMark(
        1, closing.oldest_ms, current_ms, newest_ms, closing.peaks.size, closing.peaks.joined()
    )
    if moved != mark:
        records[WINDOWS_KEY] = WINDOWS_MARK.encode(moved)
    return records, closing.hashed


class _WindowCloser:
    """Computes the final Merkle root of each expiry window (the transactions whose deadlines fall
    in one time interval) after the interval has passed. The work is spread over several blocks,
    oldest window first.

    This is called closing the window. A block hashes up to as many entries as it can order, so
    closing keeps up with any load. A window can be closed once the parent block's time is past its
    end. Entries are hashed in ascending order, so the next block can resume from two values in the
    `WindowsMark`: the number of entries hashed and the roots of their subtrees.
    """

    def __init__(
        self,
        state: StateReader,
        block: BlockInput,
        mark: WindowsMark,
        entries_max: int,
        held_expiry: HeldPaymentExpiry,
    ) -> None:
        self.oldest_ms = mark.oldest_ms
        self.peaks = Peaks(mark.hashed, mark.peaks)
        self.records: dict[bytes, bytes] = {}
        self.hashed: list[bytes] = []
        self._state = state
        self._mark = mark
        self._window_ms = block.parameters.window_ms
        self._left = entries_max
        self._waits = held_expiry.waits
        # Resolved payments reduce the budget, so a block has at most twice as many outcomes as its
        # transaction limit.
        self._expiries_left = -(
            -max(0, entries_max - held_expiry.decided) // TRANSACTIONS_PER_EXPIRY
        )

    def work(self) -> None:
        """Compute the final Merkle roots of past expiry windows (groups of transactions with
        deadlines in the same time interval), until all are done or the block's work limit is
        reached.
        """
        for _ in range(WINDOWS_PER_BLOCK_MAX):
            if self.oldest_ms >= self._mark.current_ms:
                return
            if self.oldest_ms > self._mark.newest_ms:
                self.oldest_ms = self._mark.current_ms  # all remaining windows are empty
                return
            opened = decode_record(OPEN_WINDOW, self._state.record(window_key(self.oldest_ms)))
            if opened is not None and not self._closed(opened):
                return
            self.oldest_ms += self._window_ms

    def _closed(self, opened: OpenWindow) -> bool:
        """Add expired transactions to the Merkle tree of the oldest unfinished time window, up to
        the block's work limit. Return whether the tree is now complete.
        """
        if not self._left:
            return False
        begin = self.peaks.size
        end = min(opened.count, begin + self._left)
        # Re-read the last entry already hashed, to check the order across blocks as well.
        again = min(begin, 1)
        leaves = self._state.consumed(self.oldest_ms, begin - again, end)
        invariant(
            len(leaves) == end - begin + again and all(map(_is_entry, map(len, leaves))),
            "the stored entries of an expiry window do not match its entry count",
            start_ms=self.oldest_ms,
        )
        ascend = all(map(lt, leaves, leaves[1:]))
        invariant(
            ascend,
            "the entries of an expiry window are not in ascending order",
            start_ms=self.oldest_ms,
        )
        fresh = self._affordable(leaves[again:])
        self.peaks.extend(leaf_hashes(fresh))
        self.hashed += fresh
        self._left -= len(fresh)
        if begin + len(fresh) < opened.count:
            return False
        closed = ClosedWindow(opened.count, self.peaks.root())
        self.records[window_key(self.oldest_ms)] = CLOSED_WINDOW.encode(closed)
        self.peaks = Peaks()
        return True

    def _affordable(self, entries: Sequence[bytes]) -> Sequence[bytes]:
        """Truncate a list of replay protection entries, so that processing them expires no more
        held payments than one block allows.

        Payments that are already resolved do not count. Otherwise closing would fall behind when
        many payments go through manual review.
        """
        for at in [at for at, entry in enumerate(entries) if entry[NAME_BYTES] == _WAITS]:
            if self._waits(entries[at]):
                if not self._expiries_left:
                    return entries[:at]
                self._expiries_left -= 1
        return entries


_WITHOUT_ID: Final = (BYTES_ONLY, ID_TAKEN)
_WAITS: Final = WAITS[0]
_ATTEST: Final = NUMBER_OF[Attest]

_is_entry = ENTRY_BYTES.__eq__
