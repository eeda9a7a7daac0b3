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

from tallystick.common.errors import OperationalError
from tallystick.contracts.deadlines import id_reservation_ms
from tallystick.contracts.state import Account
from tallystick.network.wire.genesis import GENESIS
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.accounts import decode_row
from tallystick.node.core.ledger.block_record import BLOCK_RECORD, BlockRecord
from tallystick.node.maintenance.prune.archive import Archive
from tallystick.node.maintenance.replay import history as history_module
from tallystick.node.maintenance.replay import segment
from tallystick.node.maintenance.replay.history import History
from tallystick.node.maintenance.replay.problems import ProblemKind
from tallystick.node.maintenance.replay.procedure import ParallelReplay, ReplayReport, Status
from tallystick.node.maintenance.replay.segment_feed import Segment, SnapshotOutput
from tallystick.node.maintenance.replay.snapshot_keeper import prune_snapshots_to_fit
from tallystick.node.maintenance.replay.state_snapshots import (
    Snapshot,
    SnapshotWriter,
    list_snapshots,
)
from tallystick.node.maintenance.verify.reexecution import ReexecutionError
from tallystick.node.storage.key_encryption_key import InMemoryKey
from tallystick.node.storage.memory_store import MemoryStore
from tests.unit.node.core.controls_network import ControlsNetwork
from tests.unit.node.core.epoch_network import EpochNetwork, settle_transaction
from tests.unit.node.core.replica_network import ReplicaNetwork
from tests.unit.node.core.review_network import SHORT
from tests.unit.node.maintenance.sample_ledgers import flip_byte, read_stored_rows

Rows = dict[bytes, bytes]
encode = msgspec.msgpack.encode


@pytest.fixture(autouse=True, scope="module")
def in_memory_scratch() -> Any:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(segment, "create_scratch_store", lambda _: MemoryStore())
        yield


@dataclass
class InlineTransport:
    """A transport whose worker dies when `dies` returns True for a method name."""

    executor: segment.SegmentExecutor
    dies: Callable[[str], bool]
    worker_lost_errors = (ConnectionError,)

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
class ReplaySources:
    """A ledger's rows and a snapshot folder, which tests may change."""

    replicas: ReplicaNetwork
    rows: Rows
    folder: Path

    @property
    def snapshots(self) -> list[Snapshot]:
        return list_snapshots(self.folder)

    def history(self) -> History:
        history = History(self.replicas.genesis)
        history.add_ledger("ledger", MemoryStore(self.rows))
        history.add_snapshots(self.snapshots)
        return history

    def replay(
        self,
        history: History | None = None,
        dies: Callable[[str], bool] = lambda _: False,
        **options: Any,
    ) -> ReplayReport:
        def connect() -> InlineTransport:
            genesis = GENESIS.encode(self.replicas.genesis)
            return InlineTransport(
                segment.SegmentExecutor(genesis, self.replicas.keys.verify, None), dies
            )

        return asyncio.run(ParallelReplay(history or self.history(), connect, 2, **options).run())

    def block(self, height: int) -> BlockRecord:
        return BLOCK_RECORD.decode(self.rows[schema.height_key(schema.BLOCK, height)])

    def change_block(self, height: int, **changes: object) -> None:
        row = encode(replace(self.block(height), **changes))
        self.rows[schema.height_key(schema.BLOCK, height)] = row

    def archive(self, directory: Path, first: int, last: int, *keys: InMemoryKey) -> Archive:
        archive, heights = Archive(directory, keys), range(first, last + 1)
        rows = [
            (key := schema.height_key(schema.BLOCK, height), self.rows[key]) for height in heights
        ]
        archive.write_segment(first, last, rows)
        return archive


def build_sources_with_snapshots(
    cluster: ReplicaNetwork, directory: Path, interval_ms: int
) -> ReplaySources:
    sources = ReplaySources(cluster, read_stored_rows(cluster), directory)
    report = sources.replay(output=SnapshotOutput(directory, interval_ms, ()))
    assert (len(report.segments), report.problems) == (1, ())
    return sources


@pytest.fixture(scope="module")
def original_sources(
    tmp_path_factory: pytest.TempPathFactory, in_memory_scratch: None
) -> ReplaySources:
    """Return a history through all levels, with held payments and ids that expire."""
    cluster = ControlsNetwork()
    cluster.waits()
    cluster.outcome(cluster.authorization())
    cluster.now_ms = resume_ms = cluster.now_ms + 2 * id_reservation_ms(SHORT)
    while cluster.get_replica(0).ledger.time_ms < resume_ms:
        cluster.advance_time(100)
    transfer = cluster.transfer(0, 2)
    cluster.submit_one(0, cluster.sign(transfer, 0))
    for amount in range(11, 15):
        cluster.advance_time(1_000)
        cluster.submit_one(0, cluster.pay())
        cluster.submit_one(
            0, cluster.sign(replace(transfer, amount_minor=amount), 0)
        )  # its id is used
    return build_sources_with_snapshots(cluster, tmp_path_factory.mktemp("snapshots"), 900)


@pytest.fixture
def sources(original_sources: ReplaySources, tmp_path: Path) -> ReplaySources:
    directory = shutil.copytree(original_sources.folder, tmp_path / "snapshots")
    return ReplaySources(original_sources.replicas, dict(original_sources.rows), directory)


def read_snapshot_rows(snapshot: Snapshot) -> Rows:
    return {key: value for rows in snapshot.rows() for key, value in rows}


def rewrite_snapshot(snapshot: Snapshot, *parts: Rows, **changes: object) -> None:
    head, writer = replace(snapshot.head(), **changes), SnapshotWriter(snapshot.path.parent, ())
    for rows in parts:
        writer.add(list(rows.items()))
    writer.finish(head)


def inflate_balance(rows: Rows, account: bytes) -> tuple[Rows, str]:
    """Return the rows with one more minor unit in an account, and the expected message."""
    row = decode_row(rows[schema.ACCOUNT + account])
    account_state = Account.decode(row.value, row.seed)
    (asset, balance_minor), *other_balances = account_state.balances
    account_state.balances = ((asset, balance_minor + 1), *other_balances)
    message = (
        f"account {account.hex()} has a balance of {balance_minor + 1} minor units of '{asset}', but "
        f"re-execution gives {balance_minor}"
    )
    return rows | {
        schema.ACCOUNT + account: encode(replace(row, value=account_state.encode()))
    }, message


def is_complete(report: ReplayReport, sources: ReplaySources) -> bool:
    statuses = {status for _, status, _ in report.segments}
    return (
        statuses == {Status.VERIFIED}
        and report.verified_height.link == sources.rows[schema.FINAL][8:]
    )


def test_segments_execute_every_transaction_once(sources: ReplaySources) -> None:
    report = sources.replay()
    assert (report.problems, report.exit_code) == ((), 0)
    assert is_complete(report, sources)
    assert len(report.segments) == len(sources.snapshots) + 1 > 4
    body_count = sum(
        len(sources.block(height + 1).bodies) for height in range(report.verified_height.height)
    )
    assert sum(position.transactions for _, _, position in report.segments) == body_count


def test_snapshot_omits_expired_ids(sources: ReplaySources) -> None:
    first_rows, last_rows = (read_snapshot_rows(sources.snapshots[index]) for index in (0, -1))
    assert {key for key in first_rows if key[:1] == schema.TAKEN} - last_rows.keys()


def test_validator_change_replays_from_archive_alone(tmp_path: Path) -> None:
    cluster = EpochNetwork()
    settle_transaction(cluster, 0, cluster.issue())
    settle_transaction(cluster, 2, cluster.build_spare_activation())
    cluster.advance_time(500)
    for node in (0, 2, 3):
        settle_transaction(cluster, node, cluster.pay())
        cluster.advance_time(100)
    sources = build_sources_with_snapshots(cluster, tmp_path / "snapshots", 1)
    history = History(cluster.genesis)
    history.add_archive(sources.archive(tmp_path / "archive", 1, sources.history().height))
    assert is_complete(sources.replay(history), sources)
    assert sources.replay().problems == ()
    snapshot = sources.snapshots[-1]
    assert snapshot.head().epochs
    rewrite_snapshot(snapshot, read_snapshot_rows(snapshot), epochs=())
    (problem,) = sources.replay().problems
    assert problem.what.endswith("its list of validator sets is incomplete")


def test_wrong_snapshot_balance_is_reported_without_failing_segments(
    sources: ReplaySources,
) -> None:
    snapshot = sources.snapshots[-2]
    rows, message = inflate_balance(read_snapshot_rows(snapshot), sources.replicas.root(0))
    rewrite_snapshot(snapshot, rows)
    report = sources.replay()
    (problem,) = report.problems
    assert (problem.kind, problem.height) == (ProblemKind.WRONG_STATE, snapshot.height)
    assert (problem.source, problem.what.endswith(message)) == (snapshot.name, True)
    assert is_complete(report, sources)


def test_wrong_ledger_balance_is_reported(sources: ReplaySources) -> None:
    sources.rows, message = inflate_balance(sources.rows, sources.replicas.root(0))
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
def test_two_snapshots_omitting_same_rows_are_both_reported(
    sources: ReplaySources, table: bytes, name: str
) -> None:
    altered_snapshots = sources.snapshots[-3:-1]
    for snapshot in altered_snapshots:
        rewrite_snapshot(
            snapshot,
            {key: row for key, row in read_snapshot_rows(snapshot).items() if key[:1] != table},
        )
    report = sources.replay()
    assert {problem.source for problem in report.problems} == {
        altered.name for altered in altered_snapshots
    }
    assert name in report.problems[0].what
    assert {problem.kind for problem in report.problems} == {ProblemKind.WRONG_STATE}
    assert is_complete(report, sources)


def test_expired_duplicate_cannot_erase_used_id(sources: ReplaySources) -> None:
    snapshot = sources.snapshots[-2]
    rows = read_snapshot_rows(snapshot)
    expired_rows = {
        key: row[:44] + bytes(8) for key, row in rows.items() if key[:1] == schema.TAKEN
    }
    rewrite_snapshot(snapshot, rows, expired_rows)
    assert sources.replay().problems == ()


def test_wrong_seed_or_history_tree_is_reported(sources: ReplaySources) -> None:
    bad_seed_snapshot, bad_peaks_snapshot = sources.snapshots[1], sources.snapshots[3]
    rows, key = read_snapshot_rows(bad_seed_snapshot), schema.ACCOUNT + sources.replicas.root(0)
    row = decode_row(rows[key])
    rewrite_snapshot(
        bad_seed_snapshot, rows | {key: encode(replace(row, seed=flip_byte(row.seed, 0)))}
    )
    horizon = bad_peaks_snapshot.head().horizon
    rewrite_snapshot(
        bad_peaks_snapshot,
        read_snapshot_rows(bad_peaks_snapshot),
        horizon=replace(horizon, peaks=flip_byte(horizon.peaks, 0)),
    )
    report = sources.replay()
    assert [problem.source for problem in report.problems] == [
        bad_seed_snapshot.name,
        bad_peaks_snapshot.name,
    ]
    assert is_complete(report, sources)


def test_snapshot_changed_between_reads_is_refused(sources: ReplaySources) -> None:
    snapshot = sources.snapshots[-1]
    rewrite_snapshot(
        snapshot, inflate_balance(read_snapshot_rows(snapshot), sources.replicas.root(0))[0]
    )
    with pytest.raises(OperationalError, match="changed during the replay"):
        read_snapshot_rows(snapshot)


def test_missing_block_is_reported_and_later_segments_are_marked_conditional(
    sources: ReplaySources,
) -> None:
    height = sources.snapshots[0].height + 1
    del sources.rows[schema.height_key(schema.BLOCK, height)]
    report = sources.replay()
    assert [str(problem) for problem in report.problems] == [
        f"block {height} is missing (in ledger)"
    ]
    assert (report.verified_height.height, report.exit_code) == (height - 1, 3)
    statuses = [status for _, status, _ in report.segments]
    assert statuses[:3] == [Status.VERIFIED, Status.FAILED, Status.CONDITIONAL]


def test_forged_certificate_is_reported(sources: ReplaySources) -> None:
    certificate = sources.block(5).certificate
    vote, *other_votes = certificate.votes
    votes = (replace(vote, signature=flip_byte(vote.signature, 0)), *other_votes)
    sources.change_block(5, certificate=replace(certificate, votes=votes))
    (problem,) = sources.replay().problems
    assert (problem.kind, problem.height) == (ProblemKind.BAD_CERTIFICATE, 5)
    assert problem.what.endswith(f"the signature of member {vote.signer} is not genuine")


@pytest.mark.parametrize("part", ["bodies", "outcomes", "result"])
def test_altered_block_is_not_reported_as_divergence(sources: ReplaySources, part: str) -> None:
    height = next(
        candidate_height
        for candidate_height in range(3, 99)
        if sources.block(candidate_height).bodies
    )
    record = sources.block(height)
    altered_parts = {
        "bodies": (flip_byte(record.bodies[0], 40), *record.bodies[1:]),
        "outcomes": (flip_byte(record.outcomes[0], 40), *record.outcomes[1:]),
        "result": replace(record.result, state_root=bytes(32)),
    }
    sources.change_block(height, **{part: altered_parts[part]})
    assert [(problem.kind, problem.height) for problem in sources.replay().problems] == [
        (ProblemKind.BAD_BLOCK, height)
    ]


def test_certified_block_with_different_result_is_reported_as_divergence(
    sources: ReplaySources, monkeypatch: pytest.MonkeyPatch
) -> None:
    def reexecute(
        ledger: Any, record: BlockRecord, bodies: Any, real_reexecute: Any = segment.reexecute
    ) -> Any:
        if record.header.height == 4:
            raise ReexecutionError("another state root", diverged=True)
        return real_reexecute(ledger, record, bodies)

    monkeypatch.setattr(segment, "reexecute", reexecute)
    report = sources.replay()
    assert ([problem.height for problem in report.problems], report.exit_code) == ([4], 4)


def test_block_may_carry_certificate_from_next_segment(sources: ReplaySources) -> None:
    height = sources.snapshots[1].height
    later_certificate = next(
        certificate
        for block_height in range(height + 1, 999)
        if (certificate := sources.block(block_height).certificate).height == block_height
    )
    for block_height in range(height, later_certificate.height):
        sources.change_block(block_height, certificate=later_certificate)
    assert sources.replay().problems == ()
    del sources.rows[schema.height_key(schema.BLOCK, later_certificate.height)]
    assert sources.replay().verified_height.height == height - 1


def test_archive_ending_early_is_reported(sources: ReplaySources, tmp_path: Path) -> None:
    end_height, snapshot = sources.snapshots[-2].height, sources.snapshots[-1]
    history = History(sources.replicas.genesis)
    history.add_archive(sources.archive(tmp_path / "archive", 1, end_height))
    assert sources.replay(history).problems == ()  # nothing says that there is more
    assert (
        f"{end_height + 1} is missing"
        in sources.replay(history, last=end_height + 1).problems[0].what
    )
    history.add_snapshots([snapshot])
    (problem,) = sources.replay(history).problems
    (file,) = (tmp_path / "archive").iterdir()
    assert (problem.kind, problem.height) == (ProblemKind.MISSING_BLOCKS, end_height + 1)
    assert problem.what.endswith(f"missing: {file} ends at block {end_height}")
    file.write_bytes(file.read_bytes()[:-9])
    (problem,) = sources.replay(history).problems
    assert (problem.kind, problem.source) == (ProblemKind.BAD_BLOCK, str(file))


def test_other_network_and_missing_key_are_refused(sources: ReplaySources, tmp_path: Path) -> None:
    other_history = History(replace(sources.replicas.genesis, created_ms=1))
    archive = sources.archive(tmp_path / "archive", 1, 3, InMemoryKey(bytes(32), "test"))
    for add_source in (
        lambda: other_history.add_ledger("ledger", MemoryStore(sources.rows)),
        lambda: other_history.add_archive(archive),
        lambda: other_history.add_snapshots(sources.snapshots),
    ):
        with pytest.raises(OperationalError, match="belongs to a different network"):
            add_source()
    with pytest.raises(OperationalError, match="specify that key with --key"):
        sources.history().add_archive(Archive(archive.folder))


@pytest.mark.parametrize("method", ["identify", "load", "execute", "end_comparison"])
def test_replay_completes_after_worker_is_lost(sources: ReplaySources, method: str) -> None:
    deaths = [True, True]
    report = sources.replay(dies=lambda name: name == method and bool(deaths) and deaths.pop())
    assert (report.problems, deaths) == ((), [])
    assert is_complete(report, sources)


def test_replay_fails_when_segment_always_kills_worker(sources: ReplaySources) -> None:
    with pytest.raises(OperationalError, match="lost its worker 5 times"):
        sources.replay(dies=lambda name: name == "execute")


def test_range_replay_starts_at_preceding_snapshot(sources: ReplaySources) -> None:
    start_height, last_height = sources.snapshots[1].height, sources.snapshots[3].height + 1
    report = sources.replay(first=start_height + 1, last=last_height)
    assert (report.segments[0][0].first_height, report.verified_height.height) == (
        start_height + 1,
        last_height,
    )
    assert report.problems == ()


def test_thinning_keeps_newest_snapshot_and_spaces_out_the_rest(tmp_path: Path) -> None:
    for height in range(1, 33):
        (tmp_path / f"state-{height:016}").mkdir()
        (tmp_path / f"state-{height:016}" / "head.seg").write_bytes(bytes(10))
        prune_snapshots_to_fit(tmp_path, 40)
    heights = [0, *(snapshot.height for snapshot in list_snapshots(tmp_path))]
    assert (len(heights), heights[-1]) == (5, 32)
    assert max(map(int.__sub__, heights[1:], heights)) <= 16


def test_last_segment_is_scheduled_first_and_others_by_size(
    sources: ReplaySources, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(history_module, "SIZE_SAMPLE_COUNT", 10_000)
    events: list[str] = []
    *other_segments, final_segment = (
        replayed for replayed, _, _ in sources.replay(on_event=events.append).segments
    )

    def measure_segment_bytes(replayed: Segment) -> int:
        heights = range(replayed.first_height, replayed.last_height + 1)
        return sum(len(sources.rows[schema.height_key(schema.BLOCK, height)]) for height in heights)

    expected = [final_segment, *sorted(other_segments, key=measure_segment_bytes, reverse=True)]
    assert [event.partition(":")[0] for event in events] == [*map(str, expected)]


def test_size_estimate_counts_each_block_once(sources: ReplaySources, tmp_path: Path) -> None:
    last_height = sources.history().height
    for height in range(1, last_height + 1):
        sources.change_block(height, bodies=(bytes(50_000 if height <= 4 else 10_000),))
    bounds, history = [(1, 4), (5, 10), (11, last_height)], sources.history()
    expected = pytest.approx([200_000, 60_000, (last_height - 10) * 10_000], rel=0.3)
    assert history.estimate_range_bytes(bounds) == expected
    sources.archive(tmp_path / "archive", 1, 4)
    archive, archive_only_history = (
        sources.archive(tmp_path / "archive", 5, last_height),
        History(history.genesis),
    )
    for source_history in (history, archive_only_history):
        source_history.add_archive(archive)
        assert source_history.estimate_range_bytes(bounds) == expected


def test_snapshot_deleted_during_replay_is_not_reported(sources: ReplaySources) -> None:
    history = sources.history()
    shutil.rmtree(sources.snapshots[2].path)
    report = sources.replay(history)
    assert (report.problems, len(report.segments)) == ((), len(sources.snapshots) + 1)
    assert is_complete(report, sources)


@pytest.mark.parametrize(("content", "fault"), [(b"\xc1", "cannot decode"), (None, "No such file")])
def test_partly_restored_snapshot_is_reported(
    sources: ReplaySources, content: bytes | None, fault: str
) -> None:
    snapshot = sources.snapshots[2]
    file = snapshot.path / "rows-000000.seg"
    file.unlink()
    if content is not None:
        file.write_bytes(content)
    report = sources.replay()
    assert [(problem.source, fault in problem.what) for problem in report.problems] == [
        (snapshot.name, True)
    ]
    assert is_complete(report, sources)
