"""The temporary ledger on which an export, or its verification, re-executes the history."""

from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from tallystick.contracts.protocol_levels import NEWEST, too_new
from tallystick.network.proofs.quorum_certificates import Certificate, Verify
from tallystick.network.wire.errors import InvariantError, OperationalError, Refused, present
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.transactions import RaiseLevel
from tallystick.network.wire.transactions.codec import body_ids
from tallystick.node.core.events import CheckedBody
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.block_record import BlockRecord
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.mempool.admission import BodyChecker
from tallystick.node.maintenance import backup_segments
from tallystick.node.maintenance.export.block_rows import block_rows
from tallystick.node.maintenance.export.state_rows import state_rows
from tallystick.node.maintenance.export.tables import Row, Table
from tallystick.node.maintenance.ports import WritableStore
from tallystick.node.maintenance.replay.segment import NOT_READ, head_rows, live_rows
from tallystick.node.maintenance.replay.state_snapshots import (
    MARK_KEY,
    TABLES,
    Head,
    LiveRows,
    Snapshot,
    head_of,
)
from tallystick.node.maintenance.store_factory import scratch_in
from tallystick.node.maintenance.verify.reexecution import NotReproduced, reexecute
from tallystick.node.maintenance.verify.validator_sets import Epochs

UNSAVED_ROWS_MAX: Final = 8_192
"""The number of changed rows at which they move from memory to the temporary database."""
WRITE_BUFFER_BYTES: Final = 4 * 1024 * 1024
"""The temporary database's memtable, about 20,000 payments. A node's would grow to twice 48 MB."""


@contextmanager
def temporary_store(parent: Path | None) -> Iterator[WritableStore]:
    """Yield an empty, encrypted database in `parent`, or in the machine's temporary directory."""
    with TemporaryDirectory(prefix="tallystick-export-", dir=parent) as folder:
        store = scratch_in(Path(folder), WRITE_BUFFER_BYTES)
        try:
            yield store
        finally:
            store.close()


def bank_names(genesis: Genesis) -> dict[int, str]:
    """Return each participant's name by id. A name that several share gets "#ID" appended."""
    uses = Counter(each.name for each in genesis.participants)
    return {
        each.id: each.name if uses[each.name] == 1 else f"{each.name}#{each.id}"
        for each in genesis.participants
    }


class WorkingLedger:
    """Executes consecutive blocks and derives their rows. The caller verifies certificates."""

    def __init__(
        self, genesis: Genesis, store: WritableStore, check_vote: Verify, start: Snapshot | None
    ) -> None:
        """Start at genesis or at a snapshot. Raises `OperationalError` if that is damaged."""
        self._store, self.epochs = store, Epochs(genesis, check_vote)
        self._last: BlockRecord | None = None
        self._banks = bank_names(genesis)
        self.checker = BodyChecker(genesis)
        if start is not None:
            self._load(start)
        self.ledger = Ledger(genesis, store)
        if start is not None:
            oldest_ms = self.ledger.state.windows.oldest_ms
            store.write([{schema.WINDOWS_FROM: schema.row(oldest_ms, 0)}])

    def _load(self, snapshot: Snapshot) -> None:
        head = snapshot.head()
        try:
            for step in head.epochs:
                self.epochs.follow(step)
        except Refused as refused:
            raise OperationalError(f"{snapshot.name}: {refused.detail}") from None
        self._store.write([head_rows(head)])
        for rows in snapshot.rows():
            self._store.write([{key: row for key, row in rows if key[:1] in TABLES}])

    def execute(
        self, record: BlockRecord, own: Certificate | None
    ) -> Sequence[tuple[Table, list[Row]]]:
        """Execute the next block and return its rows. `own` is its own certificate, if any.

        Raises `NotReproduced` if the block is invalid or gives a different result, and
        `OperationalError` if it upgrades to a protocol level that this release lacks.
        """
        ledger, raws = self.ledger, list(record.bodies)
        bodies = self.checker.check_all(raws, body_ids(raws))
        only = bodies[0].transaction if bodies and isinstance(bodies[0], CheckedBody) else None
        if isinstance(only, RaiseLevel) and only.level > NEWEST:
            raise OperationalError(too_new(only.level))
        if record.header.time_ms < ledger.time_ms:
            raise NotReproduced("its time is before its parent's", diverged=True)
        layer = reexecute(ledger, record, bodies)
        rows = block_rows(ledger, self._banks, layer, own)
        try:
            ledger.apply(layer.link, own or record.certificate)
        except InvariantError as error:
            raise NotReproduced(str(error), diverged=True) from None
        if (opens := layer.changes.next_members) is not None:
            self.epochs.learn(opens, layer.result.next_epoch)
        self._last = layer.record
        if len(ledger.rows.unsaved) >= UNSAVED_ROWS_MAX:
            self._flush()
        return rows

    def _flush(self) -> None:
        pairs = self.ledger.rows.drain()
        self._store.write([{key: row for key, row in pairs.items() if key[:1] not in NOT_READ}])
        self.ledger.blocks.history.forget(self.ledger.height + 1)

    def state_rows(self) -> Iterator[tuple[Table, list[Row]]]:
        """Yield the rows of the current state."""
        self._flush()
        return state_rows(self.ledger, self._banks)

    def head(self) -> Head:
        """Return the head for a snapshot of the current state."""
        self._flush()
        peaks = self.ledger.blocks.history.peaks(self.ledger.height + 1)
        return head_of(self._store, present(self._last, "no block was executed"), peaks)

    def sweep(self) -> Iterator[list[backup_segments.Row]]:
        """Yield the database rows that later blocks can depend on, and delete the others."""
        self._flush()
        ledger, mark = self.ledger, self._store.get(MARK_KEY)
        return live_rows(
            self._store, LiveRows.after(ledger.time_ms, ledger.genesis.parameters, mark)
        )
