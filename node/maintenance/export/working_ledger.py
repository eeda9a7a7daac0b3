"""The temporary ledger on which an export, or its verification, re-executes the history."""

from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from tallystick.common.errors import InvariantError, OperationalError, require_present
from tallystick.network.proofs.bank_records import BANKS_KEY, decode_banks
from tallystick.network.proofs.quorum_certificates import Certificate, Verify
from tallystick.network.wire.bank_directory import Banks
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import Genesis
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.block_record import BlockRecord
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.mempool.admission import BodyChecker
from tallystick.node.maintenance import backup_segments
from tallystick.node.maintenance.export.block_rows import build_block_rows
from tallystick.node.maintenance.export.state_rows import iter_state_rows
from tallystick.node.maintenance.export.tables import Row, Table
from tallystick.node.maintenance.ports import WritableStore
from tallystick.node.maintenance.replay.segment import (
    build_head_rows,
    check_bodies,
    flush_ledger,
    iter_live_rows,
)
from tallystick.node.maintenance.replay.state_snapshots import (
    MARK_KEY,
    TABLES,
    Head,
    LiveRowFilter,
    Snapshot,
    create_snapshot_head,
)
from tallystick.node.maintenance.store_factory import create_scratch_store
from tallystick.node.maintenance.verify.reexecution import ReexecutionError, reexecute
from tallystick.node.maintenance.verify.validator_sets import Epochs

UNSAVED_ROWS_MAX: Final = 8_192
"""The number of changed rows at which they move from memory to the temporary database."""


@contextmanager
def temporary_store(parent: Path | None) -> Iterator[WritableStore]:
    """Yield an empty, encrypted database in `parent`, or in the machine's temporary directory."""
    with (
        TemporaryDirectory(prefix="tallystick-export-", dir=parent) as folder,
        closing(create_scratch_store(Path(folder))) as store,
    ):
        yield store


def build_bank_names(genesis: Genesis, banks_record: bytes | None) -> dict[int, str]:
    """Return each bank's name by id. A name that several founders share gets "#ID" appended."""
    banks = Banks.of(genesis, decode_banks(banks_record))
    name_counts = Counter(bank.name for bank in banks)
    return {
        bank.id: bank.name if name_counts[bank.name] == 1 else f"{bank.name}#{bank.id}"
        for bank in banks
    }


class WorkingLedger:
    """Executes consecutive blocks and derives their rows. The caller verifies certificates."""

    def __init__(
        self, genesis: Genesis, store: WritableStore, check_vote: Verify, start: Snapshot | None
    ) -> None:
        """Start at genesis or at a snapshot. Raises `OperationalError` if that is damaged."""
        self._store = store
        self.epochs = Epochs(genesis, check_vote)
        self._last_record: BlockRecord | None = None
        self.checker = BodyChecker(genesis)
        if start is not None:
            self._load_snapshot(start)
        self.ledger = Ledger(genesis, store)
        self._banks = build_bank_names(genesis, self.ledger.state.record(BANKS_KEY))
        if start is not None:
            oldest_ms = self.ledger.state.windows.oldest_ms
            store.write([{schema.WINDOWS_FROM: schema.pack_window_row(oldest_ms, 0)}])

    def _load_snapshot(self, snapshot: Snapshot) -> None:
        head = snapshot.head()
        try:
            for step in head.epochs:
                self.epochs.apply_epoch_step(step)
        except Refused as error:
            raise OperationalError(f"{snapshot.name}: {error.detail}") from None
        self._store.write([build_head_rows(head)])
        for rows in snapshot.rows():
            self._store.write([{key: row for key, row in rows if key[:1] in TABLES}])

    def execute(
        self, record: BlockRecord, certificate: Certificate | None
    ) -> Sequence[tuple[Table, list[Row]]]:
        """Execute the next block and return its rows. `certificate` is its own certificate, if any.

        Raises `ReexecutionError` if the block is invalid or gives a different result, and
        `OperationalError` if it upgrades to a protocol level that this release lacks.
        """
        ledger = self.ledger
        bodies = check_bodies(self.checker, record)
        if record.header.time_ms < ledger.time_ms:
            raise ReexecutionError("its time is before its parent's", diverged=True)
        layer = reexecute(ledger, record, bodies)
        if BANKS_KEY in layer.changes.records:
            self._banks = build_bank_names(ledger.genesis, layer.changes.records[BANKS_KEY])
        rows = build_block_rows(ledger, self._banks, layer, certificate)
        try:
            ledger.apply(layer.link, certificate or record.certificate)
        except InvariantError as error:
            raise ReexecutionError(str(error), diverged=True) from None
        if (next_members := layer.changes.next_members) is not None:
            self.epochs.add_validator_set(next_members, layer.result.next_epoch)
        self._last_record = layer.record
        if len(ledger.rows.unsaved) >= UNSAVED_ROWS_MAX:
            flush_ledger(self.ledger, self._store)
        return rows

    def iter_state_rows(self) -> Iterator[tuple[Table, list[Row]]]:
        """Yield the rows of the current state."""
        flush_ledger(self.ledger, self._store)
        return iter_state_rows(self.ledger, self._banks)

    def build_snapshot_head(self) -> Head:
        """Return the head for a snapshot of the current state."""
        flush_ledger(self.ledger, self._store)
        peaks = self.ledger.blocks.history.peaks(self.ledger.height + 1)
        return create_snapshot_head(
            self._store, require_present(self._last_record, "no block was executed"), peaks
        )

    def sweep_live_rows(self) -> Iterator[list[backup_segments.Row]]:
        """Yield the database rows that later blocks can depend on, and delete the others."""
        flush_ledger(self.ledger, self._store)
        ledger = self.ledger
        mark = self._store.get(MARK_KEY)
        return iter_live_rows(
            self._store,
            LiveRowFilter.for_block_time(ledger.time_ms, ledger.genesis.parameters, mark),
        )
