"""Executed but non-final blocks, kept as layers over the certified state.

Several layers may share a parent. When one becomes final, its siblings and their descendants are
discarded. Execution is in `node.core.ledger.ledger`, and the underlying state is in
`node.core.ledger.certified_state`.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass
from typing import Protocol

from tallystick.common.errors import require_present
from tallystick.contracts.state import Account, BlockResult, decode_record
from tallystick.network.proofs.expiry_windows import OPEN_WINDOW, window_key
from tallystick.network.proofs.merkle import Tree
from tallystick.network.proofs.state_map import Layer as MapLayer
from tallystick.network.wire.blocks import NO_CHANGE, Header, Result
from tallystick.network.wire.ids import Link
from tallystick.network.wire.reason_codes import BY_NUMBER
from tallystick.node.core.events import CheckedBody
from tallystick.node.core.ledger.block_data import BlockData
from tallystick.node.core.ledger.block_record import BlockRecord
from tallystick.node.core.ledger.window_closure import Windows
from tallystick.node.core.ports import Pairs


class BaseState(Protocol):
    """The read interface to the finalized ledger state, used when executing blocks that are not
    final yet.
    """

    def account(self, account: bytes) -> Account | None: ...

    def record(self, key: bytes) -> bytes | None: ...

    def find_used_ids(self, keys: AbstractSet[bytes], since_ms: int) -> dict[bytes, bytes]: ...

    def find_rejected_without_id(self, body_ids: AbstractSet[bytes]) -> AbstractSet[bytes]: ...

    @property
    def windows(self) -> Windows: ...


@dataclass(slots=True)
class Layer:
    """An executed block that is not final yet."""

    parent: "Layer | None"
    """None if the parent is the last final block."""
    header: Header
    result: Result
    link: Link
    bodies: Sequence[CheckedBody]
    changes: BlockResult
    rows: Pairs
    """Rows to write when the block becomes final. None marks a deletion."""
    state: MapLayer
    transactions: Tree
    outcomes: Tree
    record: BlockRecord | None = None
    """The stored form of the block, or None until it is final."""

    @property
    def closes_epoch(self) -> bool:
        """True if this is the last block of its epoch."""
        return self.result.next_epoch != NO_CHANGE

    def count_outcomes(self) -> dict[str, object]:
        """Return the block's proposer and transaction counts for tracing: total, settled, and
        rejected by reason code.
        """
        counts = Counter(self.changes.reasons)
        settled = counts.pop(0, 0)
        rejected = {BY_NUMBER[reason].code: count for reason, count in counts.items()}
        return {
            "proposer": self.header.proposer,
            "transactions": len(self.bodies),
            "settled": settled,
            "rejected": rejected,
        }

    def to_block_data(self) -> BlockData:
        """Return the block in the form used in proposals."""
        return BlockData(self.header, self.result, b"".join([body.body_id for body in self.bodies]))


def measure_uncertified_bytes(layer: Layer | None) -> int:
    """Return the stored size of a non-final block and its non-final ancestors, or 0 for None."""
    size = 0
    while layer is not None:
        size += sum([len(body.raw) for body in layer.bodies])
        size += sum(map(len, (*layer.changes.outcomes, *layer.changes.findings)))
        layer = layer.parent
    return size


class LayeredState:
    """A read-only view of the ledger state that includes the changes of non-final blocks. Lookups
    check those blocks first, newest to oldest, and then the finalized state.

    Implements `contracts.StateReader`.
    """

    __slots__ = ("_base", "_changes", "_times_ms")

    def __init__(self, base: BaseState, layer: Layer | None) -> None:
        self._base = base
        self._changes: list[BlockResult] = []
        self._times_ms: list[int] = []
        while layer is not None:
            self._changes.append(layer.changes)
            self._times_ms.append(layer.header.time_ms)
            layer = layer.parent

    def account(self, account: bytes) -> Account | None:
        for changes in self._changes:
            changed_account = changes.accounts.get(account)
            if changed_account is not None:
                return changed_account
        return self._base.account(account)

    def record(self, key: bytes) -> bytes | None:
        for changes in self._changes:
            if key in changes.records:
                return changes.records[key]
        return self._base.record(key)

    def find_used_ids(self, keys: AbstractSet[bytes], since_ms: int) -> dict[bytes, bytes]:
        digests = self._base.find_used_ids(keys, since_ms)
        for changes, time_ms in zip(self._changes, self._times_ms, strict=True):
            if time_ms >= since_ms:
                taken = changes.used_ids
                digests.update({key: taken[key] for key in taken.keys() & keys})
        return digests

    def find_rejected_without_id(self, body_ids: AbstractSet[bytes]) -> AbstractSet[bytes]:
        rejected = set(self._base.find_rejected_without_id(body_ids))
        for changes in self._changes:
            rejected.update(body_ids & set(changes.rejected_without_id))
        return rejected

    def read_window_entries(self, start_ms: int, begin: int, end: int) -> Sequence[bytes]:
        pending_rows = [
            changes.replay_entries[start_ms]
            for changes in self._changes
            if start_ms in changes.replay_entries
        ]
        open_window = require_present(
            decode_record(OPEN_WINDOW, self.record(window_key(start_ms))),
            "the expiry window has no record",
        )
        return self._base.windows.read_window_entries(
            start_ms, begin, end, pending_rows[::-1], open_window
        )


def find_descendants(final_layer: Layer, layers: Mapping[Link, Layer]) -> dict[Link, Layer]:
    """Return the executed, non-final blocks that descend from the newly final block, with parents
    before their children.
    """
    descendants: dict[Link, Layer] = {}
    for link, layer in layers.items():
        if layer.parent is final_layer:
            layer.parent = None
            descendants[link] = layer
        elif layer.parent is not None and layer.parent.link in descendants:
            descendants[link] = layer
    return descendants
