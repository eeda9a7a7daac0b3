"""Verifies an export against the genesis file alone.

`blocks` and `transactions` contain the certified history. The verifier checks their certificates
and Merkle roots, executes them, and compares every row of every table with the row that it derives
itself. The checksums in a manifest are checked last and prove nothing on their own.
"""

from collections import deque
from collections.abc import Callable
from contextlib import ExitStack, closing
from dataclasses import dataclass, field
from datetime import date, timedelta
from itertools import takewhile
from pathlib import Path
from typing import Final

from duckdb import DuckDBPyConnection

from tallystick.network.proofs.merkle import root_of
from tallystick.network.proofs.quorum_certificates import Certificate, CertVote, Verify
from tallystick.network.wire import bounds
from tallystick.network.wire.blocks import HEADER, NO_CHANGE, RESULT, Header, Result, link_of
from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.ids import Epoch, Height, Link, NodeId, View
from tallystick.network.wire.keys import verify_vote
from tallystick.network.wire.transactions.codec import body_ids
from tallystick.network.wire.vote_signing import Phase
from tallystick.node.core.events import CheckedBody
from tallystick.node.core.ledger.block_record import BlockRecord
from tallystick.node.maintenance.export.block_rows import CERTIFICATE
from tallystick.node.maintenance.export.duckdb_check import duckdb_difference, open_duckdb
from tallystick.node.maintenance.export.manifest import (
    MANIFEST_FILE,
    Manifest,
    check_no_stray_tables,
    days_in,
    folder_name,
    has_views,
    manifest_of,
    read_manifest,
)
from tallystick.node.maintenance.export.mismatch import Kind, Mismatch
from tallystick.node.maintenance.export.parquet_files import TableReader
from tallystick.node.maintenance.export.tables import (
    BLOCKS,
    DAY_MS,
    EPOCH,
    TABLES,
    TRANSACTIONS,
    VIEWS_FILE,
    Row,
    format_1_views_sql,
    views_sql,
)
from tallystick.node.maintenance.export.working_ledger import WorkingLedger, temporary_store
from tallystick.node.maintenance.verify.findings import Progress
from tallystick.node.maintenance.verify.reexecution import NotReproduced

_FILES: Final = {MANIFEST_FILE, *(table.file_name for table in TABLES)}


@dataclass(slots=True)
class Verifier:
    """One verification of the export in `folder`, which must reach `through` if that is given."""

    folder: Path
    genesis: Genesis
    through: date | None = None
    progress: Progress = lambda *_: None
    check_vote: Verify = verify_vote
    on_day: Callable[[Manifest], None] = lambda _: None
    verified: list[Manifest] = field(default_factory=list, init=False)
    """The days that have been verified so far."""

    def run(self) -> None:
        """Verify all days from genesis.

        Raises `Mismatch` at the first difference, and `OperationalError` or `OSError` if the
        folder is not an export of this network or cannot be read.
        """
        days = days_in(self.folder)
        if not days:
            raise OperationalError(f"{self.folder} does not contain an exported day")
        manifests = [read_manifest(self.folder, day, self.genesis) for day in days]
        check_no_stray_tables(self.folder, days)
        with temporary_store(None) as store, open_duckdb() as duckdb:
            working = WorkingLedger(self.genesis, store, self.check_vote, None)
            for manifest in manifests:
                if manifest.first_height > working.ledger.height + 1:
                    raise self._missing(manifest.day - timedelta(days=1))
                with ExitStack() as stack:
                    day = _Day(self.folder, manifest, working, stack)
                    while day.next_block():
                        self.progress("blocks", working.ledger.height, manifests[-1].last_height)
                    day.finish(duckdb)
                deque(working.sweep(), maxlen=0)
                self.verified.append(manifest)
                self.on_day(manifest)
        if self.through is not None and manifests[-1].decoded_closing().day <= self.through:
            raise self._missing(self.through)
        if (self.folder / VIEWS_FILE).exists() and not any(
            has_views(self.folder, sql) for sql in (views_sql(), format_1_views_sql())
        ):
            raise Mismatch(Kind.BAD_FILE, f"{VIEWS_FILE} was changed")

    def _missing(self, last: date) -> Mismatch:
        if not self.verified:
            return Mismatch(Kind.MISSING_DAYS, f"the days up to {last} are missing", last)
        first = self.verified[-1].decoded_closing().day
        if first > last:
            what = f"{folder_name(first)}/{MANIFEST_FILE} does not start at the day's first block"
            return Mismatch(Kind.BAD_FILE, what, first)
        what = f"the day {first} is" if first == last else f"the days {first} to {last} are"
        return Mismatch(Kind.MISSING_DAYS, f"{what} missing", first)


class _Day:
    """Verifies the files of one day. Methods raise `Mismatch`."""

    def __init__(
        self, export: Path, manifest: Manifest, working: WorkingLedger, stack: ExitStack
    ) -> None:
        self._manifest, self._working, self._day = manifest, working, manifest.day
        self._folder, self._first = export / folder_name(self._day), working.ledger.height + 1
        for name in sorted({each.name for each in self._folder.iterdir()} - _FILES):
            if name.endswith(".parquet"):
                raise self._bad(f"contains {name!r}, which does not belong to the export")
        self._readers = {
            table.name: stack.enter_context(
                closing(TableReader(export, self._day, table, manifest.format))
            )
            for table in TABLES
        }
        self._blocks = self._readers[BLOCKS.name]
        self._transactions = self._readers[TRANSACTIONS.name]

    def _bad(self, what: str) -> Mismatch:
        return Mismatch(Kind.BAD_FILE, f"{folder_name(self._day)} {what}", self._day)

    def next_block(self) -> bool:
        """Verify the next block and its rows, or return False if the day has no more."""
        height, rows = self._working.ledger.height + 1, self._blocks.peek(1)
        if not rows:
            if height <= max(self._manifest.last_height, self._first):
                raise self._blocks.dropped(0, (height,))
            return False
        if rows[0][0] != height:
            raise self._blocks.misplaced(0, (height,))
        header, result, own = self._authentic(rows[0])
        bodies = self._bodies(header, count=rows[0][5])
        record = BlockRecord(header, result, own or _placeholder(header, result), bodies, ())
        try:
            derived = self._working.execute(record, own)
        except NotReproduced as error:
            if own is None:
                raise self._blocks.changed(0, f"re-execution rejects the block: {error}") from None
            what = f"block {height} is certified, but re-execution rejects it: {error}"
            raise Mismatch(Kind.DIVERGED, what, self._day) from None
        for table, expected in derived:
            self._readers[table.name].expect(expected)
        return True

    def _authentic(self, row: Row) -> tuple[Header, Result, Certificate | None]:
        """Check a row of `blocks` against the previous block and its own certificate."""
        blocks, ledger = self._blocks, self._working.ledger
        try:
            header, result = HEADER.decode(row[-3]), RESULT.decode(row[-2])
            own = None if row[-1] is None else CERTIFICATE.decode(row[-1])
        except Refused:
            raise blocks.changed(0, "its header, result or certificate is malformed") from None
        link = link_of(header, result)
        if link.hex() != row[2]:
            raise blocks.changed(0, "block_hash is not the hash of its header and result")
        if header.parent_link != ledger.link:
            raise blocks.changed(0, "it does not follow the block before it")
        if header.time_ms // DAY_MS != (self._day - EPOCH).days:
            raise blocks.added(0)
        if own is None:
            if result.next_epoch != NO_CHANGE:
                raise blocks.changed(0, "it changes the validator set, but has no certificate")
            return header, result, None
        if (own.commits, own.epoch, own.link) != (True, ledger.members.epoch, link):
            raise blocks.changed(0, "it is not the block that its certificate is for")
        try:
            self._working.epochs.check(own)
        except Refused as refused:
            raise blocks.changed(0, f"its certificate is invalid: {refused.detail}") from None
        return header, result, own

    def _bodies(self, header: Header, count: int) -> tuple[bytes, ...]:
        """Return a block's transactions if they match its root. `count` is only a hint."""
        reader, height = self._transactions, header.height
        count = max(0, min(count, bounds.BLOCK_TRANSACTIONS_MAX))
        for wanted in (count, bounds.BLOCK_TRANSACTIONS_MAX):
            rows = list(takewhile(lambda row: row[0] == height, reader.peek(wanted)))
            bodies = [row[-1] for row in rows]
            if root_of(body_ids(bodies)) == header.tx_root:
                return tuple(bodies)
        rows = reader.peek(count)
        for at in range(count):
            if at >= len(rows) or rows[at][:2] != (height, at):
                raise reader.misplaced(at, (height, at))
            body = self._working.checker.check(rows[at][-1])
            if not isinstance(body, CheckedBody) or body.digest.hex() != rows[at][3]:
                raise reader.changed(at, "raw is not the signed transaction with this digest")
        what = "the block's rows in transactions.parquet do not match its certified root"
        raise self._blocks.changed(0, what)

    def finish(self, duckdb: DuckDBPyConnection) -> None:
        """Verify that the day is complete, then its closing state, and then its manifest."""
        ledger, manifest = self._working.ledger, self._manifest
        proof = manifest.decoded_closing()
        fault = proof.fault(ledger.link, ledger.members.epoch, self._working.epochs)
        if fault is not None:
            raise self._bad(f"is not proven to end at block {ledger.height}: {fault}")
        if proof.day <= self._day:
            raise self._blocks.dropped(0, (ledger.height + 1,))
        for table, expected in self._working.state_rows():
            self._readers[table.name].expect(expected)
        for reader in self._readers.values():
            reader.finish()
        digests = [reader.digest for reader in self._readers.values()]
        true = manifest_of(self._folder, ledger, self._first, digests, proof, manifest.format)
        for name in Manifest.__struct_fields__:
            if getattr(manifest, name) != getattr(true, name):
                raise self._bad(f"has correct rows, but `{name}` in its manifest does not match")
        for table in TABLES:
            path = self._folder / table.file_name
            if what := duckdb_difference(duckdb, path, table, manifest.format):
                message = f"{folder_name(self._day)}/{table.file_name} {what}"
                raise Mismatch(Kind.BAD_FILE, message, self._day, table.name)


def _placeholder(header: Header, result: Result) -> Certificate:
    """Return an unsigned certificate for the temporary ledger's copy of a block that only a later
    block's certificate covers. It is never treated as evidence.
    """
    position = Epoch(header.epoch), View(0), Height(header.height)
    links = link_of(header, result), Link(header.parent_link)
    return Certificate(Phase.COMMIT, *position, *links, (CertVote(NodeId(0), bytes(64)),))
