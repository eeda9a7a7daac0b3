"""Tests that repair, join and archive restore never lose a block that is still available in full
somewhere.
"""

import asyncio
import re
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest
from msgspec.structs import replace

from tallystick.common.errors import OperationalError
from tallystick.network.wire.ids import NodeId
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.pruning_boundary import first_complete_height, first_stored_height
from tallystick.node.core.messages import (
    BelowSnapshot,
    Blocks,
    BlocksRequest,
    CatchUpMessage,
    OutlinesRequest,
)
from tallystick.node.maintenance.atomic_swap import find_unfinished_operation
from tallystick.node.maintenance.join.procedure import join
from tallystick.node.maintenance.prune.archive import Archive, ArchivedBlocks
from tallystick.node.maintenance.prune.block_completion import (
    fill_from_validators,
    fill_missing_transactions,
)
from tallystick.node.maintenance.prune.pruner import PruneResult, prune
from tallystick.node.maintenance.prune.unarchive import restore_blocks
from tallystick.node.maintenance.repair.procedure import RepairResult, RepairTarget, repair
from tallystick.node.maintenance.repair.safety_state import VoteRecordLost
from tallystick.node.maintenance.verify.findings import Depth
from tallystick.node.storage.memory_store import MemoryStore
from tests.unit.node.core.replica_network import ReplicaNetwork
from tests.unit.node.maintenance.disk import flip_bits, read_rows, write_database
from tests.unit.node.maintenance.join.joiners import FailingStore, FakeSnapshotSources, run_join
from tests.unit.node.maintenance.pruning import SHORT_VALIDITY, prune_node
from tests.unit.node.maintenance.sample_ledgers import (
    build_populated_cluster,
    read_stored_rows,
    verify_rows,
)

pytestmark = pytest.mark.usefixtures("small_archive_files")


@pytest.fixture(scope="module")
def cluster() -> ReplicaNetwork:
    """Return a network in which all but the latest payments' ids are reusable."""
    cluster = build_populated_cluster(SHORT_VALIDITY)
    cluster.advance_time(430_000)
    for _ in range(3):
        assert (
            cluster.submit_one(0, cluster.pay(valid_until_ms=cluster.now_ms + 5_000)).state
            == "final"
        )
    return cluster


def build_pruned_rows(cluster: ReplicaNetwork, archive: Archive) -> dict[bytes, bytes]:
    """Return validator 0's rows after pruning all eligible blocks."""
    store = MemoryStore(read_stored_rows(cluster))
    assert prune(store, cluster.genesis, archive).files > 2
    return store.snapshot()


def run_repair(
    cluster: ReplicaNetwork,
    directory: Path,
    archive: Archive | None,
    sources: FakeSnapshotSources,
    snapshot: bool = False,
) -> RepairResult:
    target = RepairTarget(
        directory, cluster.genesis, True, cluster.get_node(0).guard.read(), archive=archive
    )
    operation = repair(
        target, None, check_vote=cluster.keys.verify, sources=sources, snapshot=snapshot
    )
    return asyncio.run(operation)


def restore_archived_blocks(
    cluster: ReplicaNetwork, rows: dict[bytes, bytes], archive: Archive
) -> tuple[MemoryStore, PruneResult]:
    store = MemoryStore(rows)
    return store, restore_blocks(store, cluster.genesis, archive, check_vote=cluster.keys.verify)


def assert_history_complete(
    cluster: ReplicaNetwork, rows: dict[bytes, bytes], archive: Archive
) -> None:
    """Assert that the ledger and its archive together can be re-executed from genesis."""
    store, result = restore_archived_blocks(cluster, rows, archive)
    assert (result.first, result.missing_ranges) == (1, ())
    assert schema.COMPLETE_FROM not in store.snapshot()
    assert verify_rows(cluster, store.snapshot(), Depth.EXECUTE).findings == ()


def drop_blocks(rows: dict[bytes, bytes], *heights: int) -> dict[bytes, bytes]:
    dropped_keys = [schema.height_key(schema.BLOCK, height) for height in heights]
    assert all(key in rows for key in dropped_keys)
    return {key: value for key, value in rows.items() if key not in dropped_keys}


def make_silent_responder(
    *request_types: type,
) -> Callable[[CatchUpMessage, CatchUpMessage], CatchUpMessage | None]:
    return lambda request, response: None if isinstance(request, request_types) else response


@pytest.mark.parametrize("lost", ["first", "second", "last", "two", "horizon", "account"])
def test_repair_leaves_no_gap_between_pruned_ledger_and_archive(
    cluster: ReplicaNetwork, tmp_path: Path, lost: str
) -> None:
    archive = Archive(tmp_path / "archive")
    rows = build_pruned_rows(cluster, archive)
    first_height, last_height = (
        first_stored_height(MemoryStore(rows)),
        cluster.get_replica(0).ledger.height,
    )
    account_key = max(key for key in rows if key[:1] == schema.ACCOUNT)
    damaged_rows = {
        "first": lambda: drop_blocks(rows, first_height),
        "second": lambda: drop_blocks(rows, first_height + 1),
        "last": lambda: drop_blocks(rows, last_height),
        "two": lambda: drop_blocks(rows, first_height, last_height - 1),
        "horizon": lambda: {**rows, schema.HORIZON: b"rot"},
        "account": lambda: {key: rows[key] for key in rows if key != account_key},
    }[lost]()
    directory = write_database(tmp_path / "data", damaged_rows)
    result = run_repair(cluster, directory, archive, FakeSnapshotSources(cluster))
    assert (result.rebuilt, result.outline_heights, result.unarchived_heights) == (
        True,
        set(),
        set(),
    )
    assert result.height == last_height
    repaired_rows = read_rows(directory)
    if lost != "horizon":
        assert first_stored_height(MemoryStore(repaired_rows)) == first_height
    assert schema.COMPLETE_FROM not in repaired_rows
    assert verify_rows(cluster, repaired_rows, Depth.MERKLE).findings == ()
    assert_history_complete(cluster, repaired_rows, archive)
    store = MemoryStore(repaired_rows)
    prune(store, cluster.genesis, archive)
    assert_history_complete(cluster, store.snapshot(), archive)


def test_only_unavailable_block_is_stored_without_transactions(
    cluster: ReplicaNetwork, tmp_path: Path
) -> None:
    archive = Archive(tmp_path / "archive")
    rows = build_pruned_rows(cluster, archive)
    last_height = cluster.get_replica(0).ledger.height
    directory = write_database(tmp_path / "data", drop_blocks(rows, last_height - 1))
    silent_responder = make_silent_responder(BlocksRequest)
    result = run_repair(
        cluster,
        directory,
        archive,
        FakeSnapshotSources(cluster, _0=silent_responder, _1=silent_responder, _2=silent_responder),
    )
    assert result.outline_heights == {last_height - 1}
    repaired_rows = read_rows(directory)
    assert first_complete_height(MemoryStore(repaired_rows)) == last_height
    store, restored = restore_archived_blocks(cluster, repaired_rows, archive)
    assert restored.first == 1
    assert [message.split(" is ")[0] for message in restored.missing_ranges] == [
        f"block {last_height - 1}"
    ]
    assert verify_rows(cluster, store.snapshot(), Depth.MERKLE).findings == ()


def test_repair_without_peers_replays_archive(cluster: ReplicaNetwork, tmp_path: Path) -> None:
    archive = Archive(tmp_path / "archive")
    rows = build_pruned_rows(cluster, archive)
    account_key = max(key for key in rows if key[:1] == schema.ACCOUNT)
    damaged_rows = {key: rows[key] for key in rows if key != account_key}

    class NoMembers(FakeSnapshotSources):
        async def list_validators(self) -> list[NodeId]:
            return []

    with pytest.raises(OperationalError, match="no validator can currently supply the rest"):
        run_repair(
            cluster, write_database(tmp_path / "without", damaged_rows), None, NoMembers(cluster)
        )
    directory = write_database(tmp_path / "data", damaged_rows)
    assert run_repair(cluster, directory, archive, NoMembers(cluster)).rebuilt
    assert verify_rows(cluster, read_rows(directory), Depth.EXECUTE).findings == ()


def test_unpruned_node_keeps_history_after_peers_prune(tmp_path: Path) -> None:
    cluster = build_populated_cluster(SHORT_VALIDITY)
    cluster.advance_time(430_000)
    full_rows = read_stored_rows(cluster)
    for node in range(1, 4):
        prune_node(cluster, node, tmp_path)
    first_height = cluster.get_replica(1).ledger.first
    assert first_height > 5
    account_key = max(key for key in full_rows if key[:1] == schema.ACCOUNT)
    directory = write_database(
        tmp_path / "data", {key: full_rows[key] for key in full_rows if key != account_key}
    )
    result = run_repair(
        cluster, directory, None, FakeSnapshotSources(cluster, (1, 2, 3)), snapshot=True
    )
    assert (result.outline_heights, result.unarchived_heights) == (set(), set())
    assert verify_rows(cluster, read_rows(directory), Depth.EXECUTE).findings == ()

    gap_directory = write_database(tmp_path / "hole", drop_blocks(full_rows, 4))
    result = run_repair(
        cluster, gap_directory, None, FakeSnapshotSources(cluster, (1, 2, 3)), snapshot=True
    )
    assert result.outline_heights == set()
    assert result.unarchived_heights == set(range(1, first_height)) - {4}
    assert first_stored_height(MemoryStore(read_rows(gap_directory))) == first_height


def test_rejoin_leaves_no_gap_between_ledger_and_old_archive(
    cluster: ReplicaNetwork, tmp_path: Path
) -> None:
    archive = Archive(tmp_path / "archive")
    build_pruned_rows(cluster, archive)
    for name, join_archive in (("with", archive), ("without", None)):
        directory = tmp_path / name
        directory.mkdir()
        operation = join(
            directory,
            cluster.genesis,
            FakeSnapshotSources(cluster),
            check_vote=cluster.keys.verify,
            archive=join_archive,
        )
        assert asyncio.run(operation) is not None
    assert_history_complete(cluster, read_rows(tmp_path / "with"), archive)

    # The other ledger has only outlines. Its archived blocks are restored, and pruning it keeps the
    # chain to older blocks intact.
    store, result = restore_archived_blocks(cluster, read_rows(tmp_path / "without"), archive)
    assert result.first == 1
    last_height = cluster.get_replica(0).ledger.height
    [message] = result.missing_ranges
    assert re.match(rf"blocks \d+ to {last_height} are stored without transactions", message)
    assert verify_rows(cluster, store.snapshot(), Depth.MERKLE).findings == ()


def test_restored_blocks_are_archived_before_being_pruned(
    cluster: ReplicaNetwork, tmp_path: Path
) -> None:
    """The ledger starts with outlines, has its old blocks restored, and is then pruned into an
    empty archive.
    """
    archive, new_archive = Archive(tmp_path / "archive"), Archive(tmp_path / "new")
    build_pruned_rows(cluster, archive)
    store, _ = restore_archived_blocks(
        cluster, run_join(cluster, FakeSnapshotSources(cluster))[0].snapshot(), archive
    )
    rows_before = store.snapshot()
    assert prune(store, cluster.genesis, new_archive).files > 2
    restored_store, result = restore_archived_blocks(cluster, store.snapshot(), new_archive)
    assert result.first == 1
    assert restored_store.snapshot() == rows_before


def test_restore_reports_every_gap_and_unreadable_file(
    cluster: ReplicaNetwork, tmp_path: Path
) -> None:
    archive = Archive(tmp_path / "archive")
    rows = build_pruned_rows(cluster, archive)
    files = archive.list_files()
    assert len(files) >= 4
    missing_file, corrupt_file, older_file = files[1], files[2], files[3]
    missing_file.path.unlink()
    corrupt_file.path.write_bytes(corrupt_file.path.read_bytes()[:-9])
    store, result = restore_archived_blocks(cluster, rows, archive)
    assert result.first == files[0].first_height == missing_file.last_height + 1
    assert verify_rows(cluster, store.snapshot(), Depth.MERKLE).findings == ()
    damage_message, gap_message = result.missing_ranges
    assert str(corrupt_file.path) in damage_message
    assert (
        f"blocks {older_file.last_height + 1} to {missing_file.last_height} are not in any readable file"
        in gap_message
    )


# -- failures during the operation --


def test_flipped_database_bit_loses_no_block(cluster: ReplicaNetwork, tmp_path: Path) -> None:
    """The corruption may destroy a validator's consensus records, which is reported. Its old blocks
    then remain in the unmodified directory.
    """
    archive = Archive(tmp_path / "archive")
    rows = build_pruned_rows(cluster, archive)
    intact_directory = write_database(tmp_path / "whole", rows, block_bytes=512)
    [table_file] = (intact_directory / "ledger").glob("*.ldb")
    size = table_file.stat().st_size
    rebuilt_count = 0
    for step in range(24):
        directory = tmp_path / f"flipped-{step}"
        shutil.copytree(intact_directory, directory)
        flip_bits(directory / "ledger" / table_file.name, size * step // 24 + 11)
        try:
            result = run_repair(cluster, directory, archive, FakeSnapshotSources(cluster))
        except VoteRecordLost:
            assert find_unfinished_operation(directory) is None
            continue
        rebuilt_count += result.rebuilt
        assert (result.outline_heights, result.unarchived_heights) == (set(), set())
        assert_history_complete(cluster, read_rows(directory), archive)
    assert rebuilt_count > 12


@pytest.mark.parametrize("liar", range(3))
def test_no_block_is_lost_with_one_malicious_validator(
    cluster: ReplicaNetwork, tmp_path: Path, liar: int
) -> None:
    """The malicious validator claims to have pruned everything and serves wrong transactions for
    certified blocks.
    """
    archive = Archive(tmp_path / "archive")
    rows = build_pruned_rows(cluster, archive)
    last_height = cluster.get_replica(0).ledger.height
    unrelated_payment = cluster.pay()

    def respond_maliciously(request: CatchUpMessage, response: CatchUpMessage) -> CatchUpMessage:
        if isinstance(request, OutlinesRequest) and request.height < last_height:
            return BelowSnapshot(request.height, last_height)
        if isinstance(response, Blocks):
            blocks = [
                replace(block, bodies=(unrelated_payment,) * len(block.bodies))
                for block in response.blocks
            ]
            return replace(response, blocks=tuple(blocks))
        return response

    directory = write_database(tmp_path / "data", drop_blocks(rows, last_height - 1, last_height))
    result = run_repair(
        cluster,
        directory,
        archive,
        FakeSnapshotSources(cluster, **{f"_{liar}": respond_maliciously}),
    )
    assert result.outline_heights == set()
    assert_history_complete(cluster, read_rows(directory), archive)


def test_backfill_survives_power_failure_at_any_write(
    cluster: ReplicaNetwork, tmp_path: Path
) -> None:
    archive = Archive(tmp_path / "archive")
    build_pruned_rows(cluster, archive)
    joined_rows = run_join(cluster, FakeSnapshotSources(cluster))[0].snapshot()

    async def fill_store(store: MemoryStore) -> None:
        fill_missing_transactions(store, ArchivedBlocks(archive).find_records)
        await fill_from_validators(store, FakeSnapshotSources(cluster))

    for write_count in range(40):
        failing_store = FailingStore(joined_rows, write_count)
        try:
            asyncio.run(fill_store(failing_store))
            break
        except KeyboardInterrupt:
            assert verify_rows(cluster, failing_store.snapshot(), Depth.MERKLE).findings == ()
        restarted_store = MemoryStore(failing_store.snapshot())
        asyncio.run(fill_store(restarted_store))
        assert verify_rows(cluster, restarted_store.snapshot(), Depth.EXECUTE).findings == ()
    assert write_count > 2


def test_join_starts_after_archive_despite_pruned_peers(tmp_path: Path) -> None:
    """The node's archive ends early. Two validators have pruned beyond it, and one still has every
    block.
    """
    cluster = build_populated_cluster(SHORT_VALIDITY)
    cluster.advance_time(430_000)
    archive = Archive(tmp_path / "archive")
    early_store = MemoryStore(
        {**read_stored_rows(cluster), schema.CHECKPOINT_NEWEST: (2).to_bytes(8, "big")}
    )
    assert prune(early_store, cluster.genesis, archive).first == 3
    for node in (1, 2):
        prune_node(cluster, node, tmp_path)
    assert cluster.get_replica(1).ledger.first > 5
    (tmp_path / "data").mkdir()
    members = FakeSnapshotSources(cluster, (0, 1, 2))
    operation = join(
        tmp_path / "data", cluster.genesis, members, check_vote=cluster.keys.verify, archive=archive
    )
    assert asyncio.run(operation) is not None
    rows = read_rows(tmp_path / "data")
    assert first_stored_height(MemoryStore(rows)) == 3
    assert_history_complete(cluster, rows, archive)


@pytest.mark.parametrize("is_revived", [False, True])
def test_revived_node_without_archive_gets_the_transactions_that_its_books_need(
    tmp_path: Path, cluster: ReplicaNetwork, is_revived: bool
) -> None:
    operation = join(
        tmp_path,
        cluster.genesis,
        FakeSnapshotSources(cluster),
        check_vote=cluster.keys.verify,
        complete_since_ms=1 if is_revived else None,
    )
    assert asyncio.run(operation) is not None
    store = MemoryStore(read_rows(tmp_path))
    assert (first_complete_height(store) == first_stored_height(store)) == is_revived


def test_join_succeeds_despite_gap_after_archive(tmp_path: Path) -> None:
    cluster = build_populated_cluster(SHORT_VALIDITY)
    cluster.advance_time(430_000)
    archive = Archive(tmp_path / "archive")
    early_store = MemoryStore(
        {**read_stored_rows(cluster), schema.CHECKPOINT_NEWEST: (2).to_bytes(8, "big")}
    )
    prune(early_store, cluster.genesis, archive)
    for node in range(3):
        prune_node(cluster, node, tmp_path)
    (tmp_path / "data").mkdir()
    members = FakeSnapshotSources(cluster)
    operation = join(
        tmp_path / "data", cluster.genesis, members, check_vote=cluster.keys.verify, archive=archive
    )
    assert asyncio.run(operation) is not None
    _, result = restore_archived_blocks(cluster, read_rows(tmp_path / "data"), archive)
    assert [
        f"blocks 3 to {cluster.get_replica(0).ledger.first - 1} are not in any readable file"
        in message
        for message in result.missing_ranges
    ] == [True]


def test_backfill_retries_temporarily_unresponsive_validators(cluster: ReplicaNetwork) -> None:
    """The same applies to a validator that has reached its serving limit."""
    store = run_join(cluster, FakeSnapshotSources(cluster))[0]
    requests: list[int] = []

    def respond_intermittently(
        request: CatchUpMessage, response: CatchUpMessage
    ) -> CatchUpMessage | None:
        requests.append(1)
        return None if len(requests) % 6 else response

    members = FakeSnapshotSources(
        cluster, _0=respond_intermittently, _1=respond_intermittently, _2=respond_intermittently
    )
    assert asyncio.run(fill_from_validators(store, members))
    assert schema.COMPLETE_FROM not in store.snapshot()
    assert verify_rows(cluster, store.snapshot(), Depth.EXECUTE).findings == ()


@pytest.mark.parametrize("hole", [None, 4])
def test_repair_archives_blocks_that_new_ledger_cannot_hold(
    tmp_path: Path, hole: int | None
) -> None:
    """The node was offline until the validators had pruned the blocks that follow its last
    block.
    """
    cluster = build_populated_cluster(SHORT_VALIDITY)
    rows, guard = (
        read_stored_rows(cluster),
        cluster.get_node(0).guard.read(),
    )  # as if the node had stopped here
    last_height = int.from_bytes(rows[schema.FINAL][:8], "big")
    for _ in range(3):
        cluster.submit_one(1, cluster.pay())
    cluster.advance_time(430_000)
    peer_indexes = (1, 2, 3)
    for node in peer_indexes:
        prune_node(cluster, node, tmp_path / "others")
    assert cluster.get_replica(1).ledger.first > last_height + 2
    archive = Archive(tmp_path / "archive")
    directory = write_database(tmp_path / "data", rows if hole is None else drop_blocks(rows, hole))
    node = RepairTarget(directory, cluster.genesis, True, guard, archive=archive)
    members = FakeSnapshotSources(cluster, peer_indexes)
    result = asyncio.run(
        repair(node, None, check_vote=cluster.keys.verify, sources=members, snapshot=True)
    )
    assert result.height == cluster.get_replica(1).ledger.height
    assert (
        first_stored_height(MemoryStore(read_rows(directory)))
        == cluster.get_replica(1).ledger.first
    )
    assert result.unarchived_heights == (set() if hole is None else {hole + 1})
    archived_heights = {
        height
        for height in range(1, last_height + 2)
        if [*ArchivedBlocks(archive).find_records(height)]
    }
    assert archived_heights == set(range(1, last_height + 1)) - (
        {hole, hole + 1} if hole else set()
    )
    # Adding another validator's archive files completes the chain.
    for path in (tmp_path / "others" / "1").iterdir():
        shutil.copy(path, archive.folder)
    assert_history_complete(cluster, read_rows(directory), archive)
