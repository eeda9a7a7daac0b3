"""Tests of the parallel replay on small histories, with workers in this process."""

import asyncio
import shutil
from collections.abc import Callable
from concurrent.futures import Future
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from tallystick.contracts import id_reserved_ms
from tallystick.contracts.state import Account
from tallystick.network.wire.errors import OperationalError
from tallystick.network.wire.genesis import GENESIS
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.accounts import decode_row
from tallystick.node.core.ledger.block_record import BLOCK_RECORD, BlockRecord
from tallystick.node.maintenance.prune.archive import Archive
from tallystick.node.maintenance.replay import history as history_module
from tallystick.node.maintenance.replay import segment
from tallystick.node.maintenance.replay.history import History
from tallystick.node.maintenance.replay.problems import Kind
from tallystick.node.maintenance.replay.procedure import ParallelReplay, ReplayReport, Status
from tallystick.node.maintenance.replay.segment_feed import Segment, SnapshotOutput
from tallystick.node.maintenance.replay.snapshot_keeper import thin
from tallystick.node.maintenance.replay.state_snapshots import (
    Snapshot,
    SnapshotWriter,
    snapshots_in,
)
from tallystick.node.maintenance.verify.reexecution import NotReproduced
from tallystick.node.storage.key_encryption_key import KeyInMemory
from tallystick.node.storage.memory_store import MemoryStore
from tests.unit.node.core.controlled import Controlled
from tests.unit.node.core.lab import Lab
from tests.unit.node.core.test_epoch_change import Epochs, settled
from tests.unit.node.core.waiting import SHORT
from tests.unit.node.maintenance.stage import stored, with_byte

Rows = dict[bytes, bytes]
encode = msgspec.msgpack.encode


@pytest.fixture(autouse=True, scope="module")
def scratch_in_memory() -> Any:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(segment, "scratch_in", lambda _: MemoryStore())
        yield


@dataclass
class Inline:
    """A transport whose worker dies when `dies` returns True for a method name."""

    executor: segment.SegmentExecutor
    dies: Callable[[str], bool]
    lost = (ConnectionError,)

    def submit(self, method: str, *arguments: object) -> Future[Any]:
        if self.dies(method):
            self.dies = lambda _: True
            raise ConnectionError
        future: Future[Any] = Future()
        future.set_result(self.executor.call(method, *arguments))
        return future

    def stop(self) -> None:
        self.executor.close()


@dataclass
class Sources:
    """A ledger's rows and a snapshot folder, which tests may change."""

    lab: Lab
    rows: Rows
    folder: Path

    @property
    def snapshots(self) -> list[Snapshot]:
        return snapshots_in(self.folder)

    def history(self) -> History:
        history = History(self.lab.genesis)
        history.add_ledger("ledger", MemoryStore(self.rows))
        history.add_snapshots(self.snapshots)
        return history

    def replay(
        self,
        history: History | None = None,
        dies: Callable[[str], bool] = lambda _: False,
        **options: Any,
    ) -> ReplayReport:
        def connect() -> Inline:
            genesis = GENESIS.encode(self.lab.genesis)
            return Inline(segment.SegmentExecutor(genesis, self.lab.keys.verify, None), dies)

        return asyncio.run(ParallelReplay(history or self.history(), connect, 2, **options).run())

    def block(self, height: int) -> BlockRecord:
        return BLOCK_RECORD.decode(self.rows[schema.at_height(schema.BLOCK, height)])

    def change_block(self, height: int, **changes: object) -> None:
        row = encode(replace(self.block(height), **changes))
        self.rows[schema.at_height(schema.BLOCK, height)] = row

    def archive(self, folder: Path, first: int, last: int, *keys: KeyInMemory) -> Archive:
        archive, names = Archive(folder, keys), range(first, last + 1)
        rows = [(key := schema.at_height(schema.BLOCK, at), self.rows[key]) for at in names]
        archive.keep(first, last, rows)
        return archive


def with_snapshots(lab: Lab, folder: Path, interval_ms: int) -> Sources:
    sources = Sources(lab, stored(lab), folder)
    report = sources.replay(output=SnapshotOutput(folder, interval_ms, ()))
    assert (len(report.segments), report.problems) == (1, ())
    return sources


@pytest.fixture(scope="module")
def original(tmp_path_factory: pytest.TempPathFactory, scratch_in_memory: None) -> Sources:
    """Return a history through all levels, with held payments and ids that expire."""
    lab = Controlled()
    lab.waits()
    lab.outcome(lab.authorization())
    lab.now_ms = back_ms = lab.now_ms + 2 * id_reserved_ms(SHORT)
    while lab.core(0).ledger.time_ms < back_ms:
        lab.pass_time(100)
    first = lab.transfer(0, 2)
    lab.answer(0, lab.sign(first, 0))
    for amount in range(11, 15):
        lab.pass_time(1_000)
        lab.answer(0, lab.pay())
        lab.answer(0, lab.sign(replace(first, amount_minor=amount), 0))  # its id is used
    return with_snapshots(lab, tmp_path_factory.mktemp("snapshots"), 900)


@pytest.fixture
def sources(original: Sources, tmp_path: Path) -> Sources:
    folder = shutil.copytree(original.folder, tmp_path / "snapshots")
    return Sources(original.lab, dict(original.rows), folder)


def rows_in(snapshot: Snapshot) -> Rows:
    return {key: value for rows in snapshot.rows() for key, value in rows}


def rewrite(snapshot: Snapshot, *parts: Rows, **changes: object) -> None:
    head, writer = replace(snapshot.head(), **changes), SnapshotWriter(snapshot.path.parent, ())
    for rows in parts:
        writer.add(list(rows.items()))
    writer.finish(head)


def richer(rows: Rows, account: bytes) -> tuple[Rows, str]:
    """Return the rows with one more minor unit in an account, and the expected message."""
    row = decode_row(rows[schema.ACCOUNT + account])
    content = Account.decode(row.value, row.seed)
    (asset, minor), *others = content.balances
    content.balances = ((asset, minor + 1), *others)
    message = (
        f"account {account.hex()} has a balance of {minor + 1} minor units of '{asset}', but "
        f"re-execution gives {minor}"
    )
    return rows | {schema.ACCOUNT + account: encode(replace(row, value=content.encode()))}, message


def is_complete(report: ReplayReport, sources: Sources) -> bool:
    statuses = {status for _, status, _ in report.segments}
    return statuses == {Status.VERIFIED} and report.verified.link == sources.rows[schema.FINAL][8:]


def test_segments_execute_every_transaction_once(sources: Sources) -> None:
    report = sources.replay()
    assert (report.problems, report.exit_code) == ((), 0)
    assert is_complete(report, sources)
    assert len(report.segments) == len(sources.snapshots) + 1 > 4
    bodies = sum(len(sources.block(at + 1).bodies) for at in range(report.verified.height))
    assert sum(position.transactions for _, _, position in report.segments) == bodies


def test_a_snapshot_omits_expired_ids(sources: Sources) -> None:
    first, last = (rows_in(sources.snapshots[at]) for at in (0, -1))
    assert {key for key in first if key[:1] == schema.TAKEN} - last.keys()


def test_a_change_of_validators_needs_only_the_archive(tmp_path: Path) -> None:
    lab = Epochs()
    settled(lab, 0, lab.issue())
    settled(lab, 2, lab.activation())
    lab.pass_time(500)
    for node in (0, 2, 3):
        settled(lab, node, lab.pay())
        lab.pass_time(100)
    sources = with_snapshots(lab, tmp_path / "snapshots", 1)
    history = History(lab.genesis)
    history.add_archive(sources.archive(tmp_path / "archive", 1, sources.history().height))
    assert is_complete(sources.replay(history), sources)
    assert sources.replay().problems == ()
    snapshot = sources.snapshots[-1]
    assert snapshot.head().epochs
    rewrite(snapshot, rows_in(snapshot), epochs=())
    (problem,) = sources.replay().problems
    assert problem.what.endswith("its list of validator sets is incomplete")


def test_a_wrong_balance_in_a_snapshot_is_named_and_costs_no_segment(sources: Sources) -> None:
    snapshot = sources.snapshots[-2]
    rows, message = richer(rows_in(snapshot), sources.lab.root(0))
    rewrite(snapshot, rows)
    report = sources.replay()
    (problem,) = report.problems
    assert (problem.kind, problem.height) == (Kind.WRONG_STATE, snapshot.height)
    assert (problem.source, problem.what.endswith(message)) == (snapshot.name, True)
    assert is_complete(report, sources)


def test_a_wrong_balance_in_the_ledger_is_named(sources: Sources) -> None:
    sources.rows, message = richer(sources.rows, sources.lab.root(0))
    (problem,) = sources.replay().problems
    assert (problem.source, problem.what.endswith(message)) == ("ledger", True)


@pytest.mark.parametrize(
    ("table", "name"),
    [
        (schema.TAKEN, "the used id"),
        (schema.REJECTED, "the rejected transaction"),
        (schema.CONSUMED, "of the expiry window"),
        (schema.RECORD, "the record"),
    ],
)
def test_two_snapshots_that_omit_the_same_rows_are_both_found(
    sources: Sources, table: bytes, name: str
) -> None:
    liars = sources.snapshots[-3:-1]
    for snapshot in liars:
        rewrite(snapshot, {key: row for key, row in rows_in(snapshot).items() if key[:1] != table})
    report = sources.replay()
    assert {problem.source for problem in report.problems} == {each.name for each in liars}
    assert name in report.problems[0].what
    assert {problem.kind for problem in report.problems} == {Kind.WRONG_STATE}
    assert is_complete(report, sources)


def test_an_expired_duplicate_cannot_erase_a_used_id(sources: Sources) -> None:
    snapshot = sources.snapshots[-2]
    rows = rows_in(snapshot)
    expired = {key: row[:44] + bytes(8) for key, row in rows.items() if key[:1] == schema.TAKEN}
    rewrite(snapshot, rows, expired)
    assert sources.replay().problems == ()


def test_a_wrong_seed_or_history_tree_is_found(sources: Sources) -> None:
    seeded, peaked = sources.snapshots[1], sources.snapshots[3]
    rows, key = rows_in(seeded), schema.ACCOUNT + sources.lab.root(0)
    row = decode_row(rows[key])
    rewrite(seeded, rows | {key: encode(replace(row, seed=with_byte(row.seed, 0)))})
    horizon = peaked.head().horizon
    rewrite(peaked, rows_in(peaked), horizon=replace(horizon, peaks=with_byte(horizon.peaks, 0)))
    report = sources.replay()
    assert [problem.source for problem in report.problems] == [seeded.name, peaked.name]
    assert is_complete(report, sources)


def test_a_snapshot_that_changes_between_reads_is_refused(sources: Sources) -> None:
    snapshot = sources.snapshots[-1]
    rewrite(snapshot, richer(rows_in(snapshot), sources.lab.root(0))[0])
    with pytest.raises(OperationalError, match="changed during the replay"):
        rows_in(snapshot)


def test_a_missing_block_is_named_and_later_segments_are_conditional(sources: Sources) -> None:
    height = sources.snapshots[0].height + 1
    del sources.rows[schema.at_height(schema.BLOCK, height)]
    report = sources.replay()
    assert [str(each) for each in report.problems] == [f"block {height} is missing (in ledger)"]
    assert (report.verified.height, report.exit_code) == (height - 1, 3)
    statuses = [status for _, status, _ in report.segments]
    assert statuses[:3] == [Status.VERIFIED, Status.FAILED, Status.CONDITIONAL]


def test_a_forged_certificate_is_named(sources: Sources) -> None:
    certificate = sources.block(5).certificate
    vote, *others = certificate.votes
    votes = (replace(vote, signature=with_byte(vote.signature, 0)), *others)
    sources.change_block(5, certificate=replace(certificate, votes=votes))
    (problem,) = sources.replay().problems
    assert (problem.kind, problem.height) == (Kind.BAD_CERTIFICATE, 5)
    assert problem.what.endswith(f"the signature of member {vote.signer} is not genuine")


@pytest.mark.parametrize("part", ["bodies", "outcomes", "result"])
def test_an_altered_block_is_not_reported_as_a_divergence(sources: Sources, part: str) -> None:
    height = next(at for at in range(3, 99) if sources.block(at).bodies)
    record = sources.block(height)
    altered = {
        "bodies": (with_byte(record.bodies[0], 40), *record.bodies[1:]),
        "outcomes": (with_byte(record.outcomes[0], 40), *record.outcomes[1:]),
        "result": replace(record.result, state_root=bytes(32)),
    }
    sources.change_block(height, **{part: altered[part]})
    assert [(each.kind, each.height) for each in sources.replay().problems] == [
        (Kind.BAD_BLOCK, height)
    ]


def test_a_certified_block_with_another_result_is_a_divergence(
    sources: Sources, monkeypatch: pytest.MonkeyPatch
) -> None:
    def reexecute(
        ledger: Any, record: BlockRecord, bodies: Any, real: Any = segment.reexecute
    ) -> Any:
        if record.header.height == 4:
            raise NotReproduced("another state root", diverged=True)
        return real(ledger, record, bodies)

    monkeypatch.setattr(segment, "reexecute", reexecute)
    report = sources.replay()
    assert ([each.height for each in report.problems], report.exit_code) == ([4], 4)


def test_a_block_may_carry_the_certificate_of_one_in_the_next_segment(sources: Sources) -> None:
    height = sources.snapshots[1].height
    later = next(
        c for at in range(height + 1, 999) if (c := sources.block(at).certificate).height == at
    )
    for at in range(height, later.height):
        sources.change_block(at, certificate=later)
    assert sources.replay().problems == ()
    del sources.rows[schema.at_height(schema.BLOCK, later.height)]
    assert sources.replay().verified.height == height - 1


def test_an_archive_that_ends_early_is_named(sources: Sources, tmp_path: Path) -> None:
    end, snapshot = sources.snapshots[-2].height, sources.snapshots[-1]
    history = History(sources.lab.genesis)
    history.add_archive(sources.archive(tmp_path / "archive", 1, end))
    assert sources.replay(history).problems == ()  # nothing says that there is more
    assert f"{end + 1} is missing" in sources.replay(history, last=end + 1).problems[0].what
    history.add_snapshots([snapshot])
    (problem,) = sources.replay(history).problems
    (file,) = (tmp_path / "archive").iterdir()
    assert (problem.kind, problem.height) == (Kind.MISSING_BLOCKS, end + 1)
    assert problem.what.endswith(f"missing: {file} ends at block {end}")
    file.write_bytes(file.read_bytes()[:-9])
    (problem,) = sources.replay(history).problems
    assert (problem.kind, problem.source) == (Kind.BAD_BLOCK, str(file))


def test_another_network_and_a_missing_key_are_refused(sources: Sources, tmp_path: Path) -> None:
    other = History(replace(sources.lab.genesis, created_ms=1))
    archive = sources.archive(tmp_path / "archive", 1, 3, KeyInMemory(bytes(32), "test"))
    for add in (
        lambda: other.add_ledger("ledger", MemoryStore(sources.rows)),
        lambda: other.add_archive(archive),
        lambda: other.add_snapshots(sources.snapshots),
    ):
        with pytest.raises(OperationalError, match="belongs to a different network"):
            add()
    with pytest.raises(OperationalError, match="specify that key with --key"):
        sources.history().add_archive(Archive(archive.folder))


@pytest.mark.parametrize("method", ["identify", "load", "execute", "end_comparison"])
def test_a_lost_worker_costs_no_segment(sources: Sources, method: str) -> None:
    deaths = [True, True]
    report = sources.replay(dies=lambda name: name == method and bool(deaths) and deaths.pop())
    assert (report.problems, deaths) == ((), [])
    assert is_complete(report, sources)


def test_a_segment_that_always_kills_its_worker_fails_the_replay(sources: Sources) -> None:
    with pytest.raises(OperationalError, match="lost its worker 5 times"):
        sources.replay(dies=lambda name: name == "execute")


def test_a_range_starts_at_the_previous_snapshot(sources: Sources) -> None:
    start, last = sources.snapshots[1].height, sources.snapshots[3].height + 1
    report = sources.replay(first=start + 1, last=last)
    assert (report.segments[0][0].first, report.verified.height) == (start + 1, last)
    assert report.problems == ()


def test_thinning_keeps_the_newest_snapshot_and_spreads_the_rest(tmp_path: Path) -> None:
    for height in range(1, 33):
        (tmp_path / f"state-{height:016}").mkdir()
        (tmp_path / f"state-{height:016}" / "head.seg").write_bytes(bytes(10))
        thin(tmp_path, 40)
    heights = [0, *(snapshot.height for snapshot in snapshots_in(tmp_path))]
    assert (len(heights), heights[-1]) == (5, 32)
    assert max(map(int.__sub__, heights[1:], heights)) <= 16


def test_segments_start_in_order_of_size_after_the_one_that_ends_at_the_ledger(
    sources: Sources, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(history_module, "SAMPLES", 10_000)
    events: list[str] = []
    *others, final = (each for each, _, _ in sources.replay(on_event=events.append).segments)

    def size(each: Segment) -> int:
        heights = range(each.first, each.last + 1)
        return sum(len(sources.rows[schema.at_height(schema.BLOCK, at)]) for at in heights)

    expected = [final, *sorted(others, key=size, reverse=True)]
    assert [each.partition(":")[0] for each in events] == [*map(str, expected)]


def test_sizes_are_estimated_from_samples_and_files_and_count_each_block_once(
    sources: Sources, tmp_path: Path
) -> None:
    last = sources.history().height
    for at in range(1, last + 1):
        sources.change_block(at, bodies=(bytes(50_000 if at <= 4 else 10_000),))
    bounds, history = [(1, 4), (5, 10), (11, last)], sources.history()
    expected = pytest.approx([200_000, 60_000, (last - 10) * 10_000], rel=0.3)
    assert history.estimated_bytes(bounds) == expected
    sources.archive(tmp_path / "archive", 1, 4)
    archive, archived = sources.archive(tmp_path / "archive", 5, last), History(history.genesis)
    for each in (history, archived):
        each.add_archive(archive)
        assert each.estimated_bytes(bounds) == expected


def test_a_snapshot_that_the_observer_deletes_meanwhile_is_not_a_problem(sources: Sources) -> None:
    history = sources.history()
    shutil.rmtree(sources.snapshots[2].path)
    report = sources.replay(history)
    assert (report.problems, len(report.segments)) == ((), len(sources.snapshots) + 1)
    assert is_complete(report, sources)


@pytest.mark.parametrize(("content", "fault"), [(b"\xc1", "cannot decode"), (None, "No such file")])
def test_a_partly_restored_snapshot_is_named(
    sources: Sources, content: bytes | None, fault: str
) -> None:
    snapshot = sources.snapshots[2]
    file = snapshot.path / "rows-000000.seg"
    file.unlink()
    if content is not None:
        file.write_bytes(content)
    report = sources.replay()
    assert [(each.source, fault in each.what) for each in report.problems] == [
        (snapshot.name, True)
    ]
    assert is_complete(report, sources)
