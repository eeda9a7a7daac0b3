"""Exports each closed day of a certified history.

A day is written to a draft folder, which is renamed when it is complete. A day's folder therefore
either exists in full or does not exist, and it is never written again. The state after the latest
day is saved so that the next run can start there. That state is only a cache: without it, the
exported days are executed again but not written.
"""

import shutil
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass, field
from datetime import date
from pathlib import Path
from typing import Final, Protocol

from tallystick.common.atomic_files import replace_file, sync_folder, write_synced
from tallystick.network.proofs.quorum_certificates import Certificate, Verify
from tallystick.network.wire.errors import OperationalError
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.keys import verify_vote
from tallystick.node.core.ledger.block_record import BlockRecord
from tallystick.node.maintenance.export.manifest import (
    DRAFT_FOLDER,
    MANIFEST_FILE,
    Closing,
    Manifest,
    days_in,
    folder_name,
    has_views,
    manifest_of,
    read_manifest,
)
from tallystick.node.maintenance.export.mismatch import Kind, Mismatch
from tallystick.node.maintenance.export.parquet_files import TableWriter, check_files_are_whole
from tallystick.node.maintenance.export.tables import (
    FORMAT,
    TABLES,
    VIEWS_FILE,
    day_of,
    format_1_views_sql,
    views_sql,
)
from tallystick.node.maintenance.export.working_ledger import WorkingLedger, temporary_store
from tallystick.node.maintenance.replay import problems
from tallystick.node.maintenance.replay.certified_blocks import CertifiedChain
from tallystick.node.maintenance.replay.problems import Problem, ProblemFound
from tallystick.node.maintenance.replay.state_snapshots import SnapshotWriter, snapshots_in
from tallystick.node.maintenance.verify.findings import Progress
from tallystick.node.maintenance.verify.reexecution import NotReproduced
from tallystick.node.storage.folder_lock import FolderInUse, FolderLock

WORK_FOLDER: Final = ".work"
"""The subfolder with the lock, the drafts and the saved state."""


class BlockSource(Protocol):
    """An untrusted source of blocks."""

    @property
    def height(self) -> int:
        """The height of its last block, as far as it is known."""
        ...

    def blocks(self, first: int) -> Iterator[tuple[str, BlockRecord]]:
        """Yield consecutive blocks from `first` to the last one, each with its origin's name."""
        ...


@dataclass(slots=True)
class Exporter:
    """One run of an export into `folder`, up to and including the UTC day `through`."""

    folder: Path
    genesis: Genesis
    source: BlockSource
    through: date
    progress: Progress = lambda *_: None
    on_day: Callable[[Manifest], None] = lambda _: None
    check_vote: Verify = verify_vote
    existing: dict[date, Manifest] = field(default_factory=dict, init=False)
    """The days that earlier runs exported."""
    written: list[Manifest] = field(default_factory=list, init=False)
    resumed_at: int = field(default=0, init=False)
    """The height of the saved state at which this run started, or 0."""

    @property
    def _work(self) -> Path:
        return self.folder / WORK_FOLDER

    def run(self) -> None:
        """Export the days that are not exported yet. Completed days are kept if this fails.

        Raises `ProblemFound` if the source is incomplete or forged, `Mismatch` if the existing
        export is damaged, and `OperationalError` or `OSError` if the export cannot run.
        """
        with ExitStack() as stack:
            self._lock(stack)
            self.existing = {
                day: read_manifest(self.folder, day, self.genesis) for day in days_in(self.folder)
            }
            for day in self.existing:
                check_files_are_whole(self.folder, day)
            views = self.folder / VIEWS_FILE
            if not views.exists() or has_views(self.folder, format_1_views_sql()):
                replace_file(views, views_sql().encode(), mode=0o666)
            done = self._unbroken()
            if not done or done[-1].decoded_closing().day <= self.through:
                self._export(self._resume(done, stack))

    def _lock(self, stack: ExitStack) -> None:
        self.folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        names = {each.name for each in self.folder.iterdir()} - {"lost+found"}
        if names and not names & {WORK_FOLDER, VIEWS_FILE} and not days_in(self.folder):
            raise OperationalError(
                f"{self.folder} is not empty and is not an export; choose another folder"
            )
        try:
            stack.callback(FolderLock(self._work).release)
        except FolderInUse as error:
            raise OperationalError(
                f"another export (process {error.holder}) is writing to {self.folder}"
            ) from None
        scratch = self._work / "scratch"
        shutil.rmtree(scratch, ignore_errors=True)
        scratch.mkdir()
        stack.callback(shutil.rmtree, scratch, ignore_errors=True)

    def _unbroken(self) -> list[Manifest]:
        """Return the exported days from genesis up to the first gap."""
        done: list[Manifest] = []
        for manifest in self.existing.values():
            if manifest.first_height != (done[-1].last_height if done else 0) + 1:
                break
            done.append(manifest)
        return done

    def _resume(self, done: Sequence[Manifest], stack: ExitStack) -> WorkingLedger:
        """Return a ledger at the saved state if that is intact, and otherwise at genesis.

        The next certified block commits to the state's block, which authenticates its root.
        """
        hashes = {each.last_height: each.block_hash for each in done}
        for snapshot in reversed(snapshots_in(self._work)):
            if snapshot.height not in hashes:
                continue
            with ExitStack() as attempt:
                store = attempt.enter_context(temporary_store(self._work / "scratch"))
                try:
                    working = WorkingLedger(self.genesis, store, self.check_vote, snapshot)
                except OperationalError:
                    continue
                if working.ledger.link.hex() == hashes[snapshot.height]:
                    self.resumed_at = snapshot.height
                    stack.push(attempt.pop_all())
                    return working
        store = stack.enter_context(temporary_store(self._work / "scratch"))
        return WorkingLedger(self.genesis, store, self.check_vote, None)

    def _certified(self, working: WorkingLedger) -> Iterator[tuple[list[BlockRecord], Certificate]]:
        """Yield each next block followed by the blocks up to a certified one, with that
        certificate. Raises `ProblemFound` when the source ends.
        """
        ledger = working.ledger
        chain, name = CertifiedChain(working.epochs, ledger.height, ledger.link), ""
        for name, record in self.source.blocks(ledger.height + 1):
            records = [each for _, each in chain.add(name, record)]
            held = [each.certificate for each in records]
            covering = [each for each in held if each.height == record.header.height]
            for at in range(len(records)):
                yield records[at:], covering[-1]
        height = self.source.height
        if ledger.height > self.resumed_at:
            day = day_of(ledger.time_ms)
            what = (
                f"the source ends early, at block {height}: it has no certified block after {day}, "
                f"so that day is not closed. Add a later source, or set --through to a day before {day}"
            )
        else:
            what = f"the source ends early, at block {height}: block {ledger.height + 1} is needed"
        raise ProblemFound(Problem(problems.Kind.MISSING_BLOCKS, height + 1, what, name))

    def _export(self, working: WorkingLedger) -> None:
        blocks = self._certified(working)
        ahead, certificate = next(blocks)
        while (day := day_of(ahead[0].header.time_ms)) <= self.through:
            first, draft = working.ledger.height + 1, self.folder / DRAFT_FOLDER
            with ExitStack() as stack:
                writers = {}
                if day not in self.existing:
                    draft.mkdir()
                    for table in TABLES:
                        writers[table.name] = stack.enter_context(
                            closing(TableWriter(draft, table))
                        )
                while day_of(ahead[0].header.time_ms) == day:
                    self._execute(working, ahead[0], certificate, writers)
                    self.progress("blocks", working.ledger.height, self.source.height)
                    ahead, certificate = next(blocks)
                if writers:
                    proof = Closing(
                        tuple((each.header, each.result) for each in ahead), certificate
                    )
                    self._publish(working, draft, writers, first, proof)
            if not writers:
                self._check_existing(working, self.existing[day])
            self._save(working)

    def _execute(
        self,
        working: WorkingLedger,
        record: BlockRecord,
        covering: Certificate,
        writers: dict[str, TableWriter],
    ) -> None:
        height = record.header.height
        try:
            derived = working.execute(record, covering if covering.height == height else None)
        except NotReproduced as error:
            what = f"block {height} is certified, but re-execution rejects it: {error}"
            if self.resumed_at:
                what += f". To rule out a damaged saved state, delete {self._work} and run again"
            raise ProblemFound(Problem(problems.Kind.DIVERGED, height, what)) from None
        for table, rows in derived if writers else ():
            writers[table.name].add(rows)

    def _publish(
        self,
        working: WorkingLedger,
        draft: Path,
        writers: dict[str, TableWriter],
        first: int,
        proof: Closing,
    ) -> None:
        for table, rows in working.state_rows():
            writers[table.name].add(rows)
        for writer in writers.values():
            writer.finish()
        digests = [writer.digest for writer in writers.values()]
        manifest = manifest_of(draft, working.ledger, first, digests, proof, FORMAT)
        write_synced(draft / MANIFEST_FILE, manifest.to_json(), mode=0o666)
        sync_folder(draft)
        draft.rename(self.folder / folder_name(manifest.day))
        sync_folder(self.folder)
        self.written.append(manifest)
        self.on_day(manifest)

    def _check_existing(self, working: WorkingLedger, manifest: Manifest) -> None:
        ledger = working.ledger
        if (manifest.last_height, manifest.block_hash) != (ledger.height, ledger.link.hex()):
            message = (
                f"{folder_name(manifest.day)} ends with a different block than the source has for "
                "that day. Keep both as evidence, and run `tallystick audit verify`"
            )
            raise Mismatch(Kind.BAD_FILE, message, manifest.day)

    def _save(self, working: WorkingLedger) -> None:
        """Save the state, and delete the one that was saved before."""
        writer = SnapshotWriter(self._work, ())
        for rows in working.sweep():
            writer.add(rows)
        saved = writer.finish(working.head())
        for snapshot in snapshots_in(self._work):
            if snapshot.path != saved:
                shutil.rmtree(snapshot.path)
