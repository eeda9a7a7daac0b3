"""Builds non-inclusion proofs, which show that a payment was never ordered.

The proof shows that the payment's expiry window is closed and certified, and includes the two
entries on either side of where the payment would be. A closed window never changes, so the tree of
the most recently requested window is cached. Building a tree takes about 2 µs per entry, or half a
second for one minute at 4,000 payments per second, so that step is returned as a function to run on
another thread.

`network.proofs.non_inclusion` verifies proofs, and `node.api` controls who may request them.
"""

from bisect import bisect_left
from collections.abc import Callable
from dataclasses import dataclass
from hashlib import sha256

from tallystick.network.proofs.expiry_windows import (
    CLOSED_WINDOW,
    ENTRY_BYTES,
    NAME_BYTES,
    WINDOWS_KEY,
    WINDOWS_MARK,
    ClosedWindow,
    window_key,
    window_start,
)
from tallystick.network.proofs.merkle import Tree
from tallystick.network.proofs.non_inclusion import AbsenceProof, Neighbour, lowest_authorized_entry
from tallystick.network.proofs.receipts import BlockProof
from tallystick.network.wire.errors import Refused, invariant, present
from tallystick.network.wire.hashing import leaf_hashes
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.ledger.pruning_boundary import windows_from
from tallystick.node.core.ledger.window_closure import WindowEntries

LEAVES_AT_ONCE = 4_096
"""Number of leaves hashed per call, which takes about 1 ms."""

Finish = Callable[[], AbsenceProof]
"""A function that performs the slow part of building a proof and returns the proof. It does not
access the ledger, so it may run on another thread, one call at a time.
"""


@dataclass(frozen=True, slots=True)
class _Sorted:
    """The sorted list of all ordered transactions whose deadlines fall in one past time window, and
    its Merkle tree.
    """

    entries: list[bytes]
    tree: Tree


class Absences:
    """Builds non-inclusion proofs from one ledger."""

    def __init__(self, ledger: Ledger) -> None:
        self._ledger = ledger
        self._newest: tuple[int, _Sorted] | None = None
        """Cache of the most recently requested window: its start time in ms and its tree."""

    def prove(
        self, account: bytes, id_: bytes, digest: bytes, valid_until_ms: int, block: BlockProof
    ) -> Finish:
        """Return a function that builds a proof that a payment was never included in any block, up
        to the last final one.

        `block` is the proof of the last final block. Raises `Refused(NOT_FOUND)` if the expiry
        window that covers the payment's deadline is still open. The returned function raises
        `Refused(ALREADY_ORDERED)`, with the body id, if the window contains the digest.
        """
        ledger = self._ledger
        stored = present(
            ledger.state.record(WINDOWS_KEY), "the expiry windows' marker record is missing"
        )
        mark = WINDOWS_MARK.decode(stored)
        start_ms = window_start(valid_until_ms, ledger.genesis.parameters.window_ms)
        if start_ms >= mark.oldest_ms:
            raise Refused(
                RejectReason.NOT_FOUND,
                "This node cannot prove yet that the payment was never ordered (included in a "
                "block). The proof becomes available some time after the payment's deadline "
                "has passed. Try again later.",
                closed_before_ms=mark.oldest_ms,
            )
        key = window_key(start_ms)
        mark_proof = ledger.state.map.prove(sha256(WINDOWS_KEY).digest())
        window_proof = ledger.state.map.prove(sha256(key).digest())
        record = ledger.state.record(key)
        if record is None:
            proof = AbsenceProof(mark, mark_proof, None, window_proof, None, None, block)
            return lambda: proof
        window = CLOSED_WINDOW.decode(record)
        place = lowest_authorized_entry(account, id_, digest)
        known = self._newest
        ready = known[1] if known is not None and known[0] == start_ms else None
        rows = [] if ready is not None else self._rows(start_ms, window.count)

        def finish() -> AbsenceProof:
            made = ready if ready is not None else self._sorted(start_ms, window, rows)
            before, after = _neighbours(made, place)
            return AbsenceProof(mark, mark_proof, window, window_proof, before, after, block)

        return finish

    def _rows(self, start_ms: int, count: int) -> list[bytes]:
        """Return the database rows that list the ordered transactions whose deadlines fall in one
        time window.
        """
        rows: list[bytes] = []
        while count > 0:
            row = self._ledger.rows.get(schema.consumed_row(start_ms, len(rows)))
            if row is None and (start_ms, len(rows)) < windows_from(self._ledger.store):
                raise Refused(
                    RejectReason.BELOW_SNAPSHOT,
                    "This node has pruned the records that it needs to prove whether a "
                    "payment with this deadline was ordered. Try another node.",
                )
            rows.append(
                present(row, "a row of a closed expiry window is missing", start_ms=start_ms)
            )
            count -= len(rows[-1]) // ENTRY_BYTES
        return rows

    def _sorted(self, start_ms: int, window: ClosedWindow, rows: list[bytes]) -> _Sorted:
        entries = WindowEntries()
        for row in rows:
            entries.add(row)
        ascending = entries.between(0, window.count)
        leaves: list[bytes] = []  # in chunks: one long C call would block the event loop
        for start in range(0, len(ascending), LEAVES_AT_ONCE):
            leaves += leaf_hashes(ascending[start : start + LEAVES_AT_ONCE])
        made = _Sorted(ascending, Tree(leaves))
        invariant(
            made.tree.root == window.root and entries.count == window.count,
            "the stored rows of a closed expiry window do not match its certified root",
            start_ms=start_ms,
        )
        self._newest = start_ms, made
        return made


def _neighbours(window: _Sorted, place: bytes) -> tuple[Neighbour | None, Neighbour | None]:
    entries, at = window.entries, bisect_left(window.entries, place)
    if at < len(entries) and entries[at][:NAME_BYTES] == place[:NAME_BYTES]:
        body_id = entries[at][-32:]
        raise Refused(RejectReason.ALREADY_ORDERED, body_id=body_id)
    before = Neighbour(at - 1, entries[at - 1], window.tree.path(at - 1)) if at else None
    after = Neighbour(at, entries[at], window.tree.path(at)) if at < len(entries) else None
    return before, after
