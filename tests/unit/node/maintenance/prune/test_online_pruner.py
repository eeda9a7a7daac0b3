"""Tests for pruning on a running node. Pruning goes through the node's core and its single writer,
survives power failures and does not interrupt settlement.
"""

import asyncio
import dataclasses
import threading
from pathlib import Path
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from localnet.waiting import TIMEOUT_S, wait_until, wait_until_async
from tallystick.common.errors import OperationalError
from tallystick.consensus.pbft.messages import Decided
from tallystick.network.wire.bounds import PIPELINE_MAX
from tallystick.network.wire.genesis import Parameters
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Transfer
from tallystick.node.core.effects import Answer
from tallystick.node.core.events import PruneRows
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.pruning_boundary import first_stored_height
from tallystick.node.core.ports import Pairs
from tallystick.node.maintenance.prune import online_pruner, pruner
from tallystick.node.maintenance.prune.archive import Archive
from tallystick.node.maintenance.prune.online_pruner import PendingDeletions, Pruner, make_archiver
from tallystick.node.maintenance.prune.pruner import find_prunable_range, prune
from tallystick.node.maintenance.prune.unarchive import restore_blocks
from tallystick.node.maintenance.verify.findings import Depth
from tallystick.node.storage.memory_store import MemoryStore
from tests.security.real_node import RealNetwork
from tests.unit.node.core.replica_network import STEADY, ReplicaNetwork
from tests.unit.node.maintenance.sample_ledgers import (
    build_populated_cluster,
    read_stored_rows,
    verify_rows,
)

SHORT = replace(STEADY, max_validity_ms=70_000)


@pytest.fixture(autouse=True)
def small_files(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pruner, "SEGMENT_BYTES", 2_000)
    monkeypatch.setattr(pruner, "STEP_ROWS", 5)


@pytest.fixture
def replicas() -> ReplicaNetwork:
    """Return a network with payments whose ids have become reusable."""
    network = build_populated_cluster(SHORT)
    network.advance_time(430_000)
    return network


def network_with_old_payment() -> tuple[ReplicaNetwork, Transfer]:
    """Return a network and a settled payment whose id has become reusable."""
    network = build_populated_cluster(SHORT)
    original = network.transfer(valid_until_ms=network.now_ms + 5_000)
    assert network.submit_one(0, network.sign(original, 0)).state == "final"
    network.advance_time(430_000)
    return network, original


def prune_once(network: ReplicaNetwork, node: int, archive: Archive) -> bool:
    """Run one iteration of `Pruner`."""
    may_be_retaken = network.get_replica(node).ledger.state.ids.may_be_reused
    deletions = make_archiver(
        network.get_node(node).store, network.genesis, lambda: archive, 0, may_be_retaken
    )()
    if deletions is None:
        return False
    for pairs in deletions.steps:
        network.deliver_event(node, PruneRows(pairs, deletions.read_at_height))
    return True


def pay(network: ReplicaNetwork, node: int) -> Answer:
    return network.submit_one(node, network.pay(valid_until_ms=network.now_ms + 5_000))


def test_online_pruning_matches_offline_pruning_while_payments_settle(
    replicas: ReplicaNetwork, tmp_path: Path
) -> None:
    offline = MemoryStore(read_stored_rows(replicas))
    prune(offline, replicas.genesis, Archive(tmp_path / "offline"))
    online = Archive(tmp_path / "online")
    range_count = 0
    while prune_once(replicas, 0, online):
        range_count += 1
        if range_count == 2:
            assert pay(replicas, 1).state == "final"
    assert range_count > 2
    assert replicas.get_replica(0).ledger.first >= first_stored_height(offline) > 7
    assert pay(replicas, 0).state == "final"
    assert len(set(replicas.heights())) == 1
    assert verify_rows(replicas, read_stored_rows(replicas), Depth.MERKLE).findings == ()
    restore_blocks(
        replicas.get_node(0).store, replicas.genesis, online, check_vote=replicas.keys.verify
    )
    assert read_stored_rows(replicas).keys() >= read_stored_rows(replicas, 1).keys() - {
        schema.ENGINE,
        schema.GUARD,
    }
    assert verify_rows(replicas, read_stored_rows(replicas), Depth.EXECUTE).findings == ()


def test_resubmitting_pruned_payment_gives_below_snapshot_error(
    replicas: ReplicaNetwork, tmp_path: Path
) -> None:
    """The id is reusable, so a client that is told "past its deadline" might sign the payment again
    and pay twice.
    """
    old_payment = replicas.get_replica(1).reader.receipt(2, 0).transaction
    while prune_once(replicas, 0, Archive(tmp_path)):
        pass
    assert replicas.submit_one(0, old_payment).reason is RejectReason.BELOW_SNAPSHOT
    assert replicas.submit_one(1, old_payment).state == "final"
    never_sent = replicas.pay(valid_until_ms=replicas.now_ms - 1)
    assert replicas.submit_one(0, never_sent).reason is RejectReason.PAST_DEADLINE


def test_pruning_repeats_range_after_power_failure(
    replicas: ReplicaNetwork, tmp_path: Path
) -> None:
    archive, box = Archive(tmp_path), replicas.get_node(3)
    rows_before = box.store.snapshot()
    box.held = []
    assert prune_once(replicas, 3, archive)
    assert first_stored_height(box.store) > first_stored_height(MemoryStore(rows_before)) == 1
    replicas.crash(3)
    assert box.store.snapshot() == rows_before
    box.held = None
    replicas.start(3)
    replicas.run_until_idle()
    while prune_once(replicas, 3, archive):
        pass
    assert pay(replicas, 0).state == "final"
    assert len(set(replicas.heights())) == 1
    restore_blocks(box.store, replicas.genesis, archive, check_vote=replicas.keys.verify)
    assert verify_rows(replicas, read_stored_rows(replicas, 3), Depth.EXECUTE).findings == ()


def test_id_lookup_is_skipped_unless_reuse_is_possible(replicas: ReplicaNetwork) -> None:
    """A process that has seen every block since the ids became reusable can skip one disk read per
    payment.
    """
    ledger, store = replicas.get_replica(0).ledger, MemoryStore(read_stored_rows(replicas))
    block = ledger.block(1)
    assert block is not None
    assert not ledger.state.ids.may_be_reused(block.header.time_ms)
    fast_range = find_prunable_range(store, replicas.genesis, 0, ledger.state.ids.may_be_reused)
    assert fast_range is not None
    assert any(key.startswith(schema.TAKEN) for pairs in fast_range.steps for key in pairs)
    assert fast_range == find_prunable_range(store, replicas.genesis)
    replicas.crash(0)
    replicas.start(0)
    assert replicas.get_replica(0).ledger.state.ids.may_be_reused(block.header.time_ms)


def test_id_reused_during_pruning_stays_reserved(tmp_path: Path) -> None:
    network, original = network_with_old_payment()
    ranges = []
    scratch_store = MemoryStore(read_stored_rows(network))
    while (block_range := find_prunable_range(scratch_store, network.genesis)) is not None:
        ranges.append(block_range)
        scratch_store.write(block_range.steps)
    reused = replace(original, valid_until_ms=network.now_ms + 5_000)
    assert network.submit_one(1, network.sign(reused, 0)).state == "final"
    assert all(
        network.get_replica(node).ledger.state.ids.may_be_reused(network.now_ms)
        for node in range(4)
    )
    for block_range in ranges:
        for pairs in block_range.steps:
            network.deliver_event(0, PruneRows(pairs, block_range.read_at_height))
    assert network.get_replica(0).ledger.first == first_stored_height(scratch_store) > 7
    key = original.account + original.id
    assert network.get_replica(0).ledger.state.ids.find_digest(key) == network.get_replica(
        1
    ).ledger.state.ids.find_digest(key)
    third = replace(original, valid_until_ms=network.now_ms + 6_000)
    assert network.submit_one(0, network.sign(third, 0)).state == "final"
    assert network.balance(0, 1) == network.balance(1, 1)
    assert len({box.core.ledger.state.root for box in network.nodes.values()}) == 1
    assert verify_rows(network, read_stored_rows(network), Depth.MERKLE).findings == ()


def test_id_reused_in_non_final_block_stays_reserved() -> None:
    """A validator can execute many blocks that are not final yet, as ancestors of a carried-over
    block. Here it has a longer pipeline instead, and receives messages only from its leader.
    """
    network, original = network_with_old_payment()
    leader = next(node for node in range(4) if network.get_replica(node).is_leader)
    lagging = (leader + 1) % 4
    ledger, leader_ledger = network.get_replica(lagging).ledger, network.get_replica(leader).ledger
    state = network.get_replica(lagging)._engine._state
    state.setup = dataclasses.replace(state.setup, pipeline=4 * PIPELINE_MAX)
    network.cut = {(node, lagging) for node in range(4) if node not in (leader, lagging)}
    until_ms = network.now_ms + 30_000
    for _ in range(2 * PIPELINE_MAX):
        assert network.submit_one(leader, network.pay(valid_until_ms=until_ms)).state == "final"
    earlier_certificate = leader_ledger.blocks.certificate
    reused = replace(original, valid_until_ms=until_ms)
    assert network.submit_one(leader, network.sign(reused, 0)).state == "final"
    assert len(ledger.layers) > 2 * PIPELINE_MAX
    network.cut = set()
    assert earlier_certificate is not None
    network.deliver_consensus(leader, lagging, Decided(earlier_certificate))
    block_range = find_prunable_range(
        network.get_node(lagging).store, network.genesis, 0, ledger.state.ids.may_be_reused
    )
    assert block_range is not None
    assert block_range.read_at_height == ledger.height == leader_ledger.height - 1
    assert leader_ledger.blocks.certificate is not None
    network.deliver_consensus(leader, lagging, Decided(leader_ledger.blocks.certificate))
    for pairs in block_range.steps:
        network.deliver_event(lagging, PruneRows(pairs, block_range.read_at_height))
    key = original.account + original.id
    assert ledger.state.ids.find_digest(key) == leader_ledger.state.ids.find_digest(key) is not None


def test_id_reused_before_pruning_stays_reserved(
    tmp_path: Path,
) -> None:
    network, original = network_with_old_payment()
    reused = replace(original, valid_until_ms=network.now_ms + 5_000)
    assert network.submit_one(1, network.sign(reused, 0)).state == "final"
    while prune_once(network, 0, Archive(tmp_path)):
        pass
    assert network.get_replica(0).ledger.first > 7
    key = original.account + original.id
    digest = network.get_replica(0).ledger.state.ids.find_digest(key)
    assert digest is not None
    assert digest == network.get_replica(1).ledger.state.ids.find_digest(key)


# -- the background task --


def make_deletions(number: int) -> PendingDeletions:
    return PendingDeletions(number, [{bytes([number]): None}, {}], is_last=True)


def test_pruner_deletes_in_order_and_retries_errors(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(online_pruner, "ERROR_PAUSE_S", 0.0)
    disk_full = OperationalError("the disk under the archive is full")
    results: list[PendingDeletions | Exception | None] = [
        make_deletions(1),
        disk_full,
        ValueError("a surprise"),
        None,
        make_deletions(2),
    ]
    deleted: list[tuple[Pairs, int]] = []

    def next_deletions() -> PendingDeletions | None:
        result = results.pop(0) if results else None
        if isinstance(result, Exception):
            raise result
        return result

    async def run_pruner() -> None:
        service = Pruner(
            next_deletions, lambda pairs, read_at: deleted.append((pairs, read_at)), 0.0
        )
        await service.start()
        await wait_until_async(lambda: len(deleted) == 4)
        await service.stop()

    asyncio.run(run_pruner())
    assert deleted == [({b"\1": None}, 1), ({}, 1), ({b"\2": None}, 2), ({}, 2)]


@pytest.mark.parametrize(
    ("gone", "pauses_s"),
    [
        (PendingDeletions(1, []), 40),
        (PendingDeletions(1, [], production_time_s=100), 40),
        (PendingDeletions(1, [], production_time_s=30), 5),
        (PendingDeletions(1, [], production_time_s=15), 0),
        (PendingDeletions(1, [], is_last=True, production_time_s=15), 600),
        (None, 600),
    ],
    ids=["rests", "has time", "keeps pace", "is late", "gathers", "has nothing to do"],
)
def test_pruner_pauses_less_when_it_falls_behind(
    monkeypatch: pytest.MonkeyPatch, gone: PendingDeletions | None, pauses_s: float
) -> None:
    """Under heavy load, a fixed pause between pruning steps would let the disk fill up."""
    clock = iter((0.0, 10.0, 10.0))  # one step takes ten seconds
    monkeypatch.setattr(online_pruner, "time", SimpleNamespace(monotonic=lambda: next(clock)))
    service = Pruner(lambda: gone, lambda pairs, read_at: None, 600.0)
    assert asyncio.run(service.prune_next_range()) == pauses_s


def test_stop_waits_for_database_reader() -> None:
    reading, resume = threading.Event(), threading.Event()

    def next_deletions() -> None:
        reading.set()
        assert resume.wait(TIMEOUT_S)

    async def run_pruner() -> None:
        service = Pruner(next_deletions, lambda pairs, read_at: None, 0.0)
        await service.start()
        await wait_until_async(reading.is_set)
        stop_task = asyncio.create_task(service.stop())
        await asyncio.sleep(0)
        assert not stop_task.done()
        resume.set()
        await stop_task

    asyncio.run(run_pruner())


# -- a real node --


def issue_with_retry(network: RealNetwork, token: str, number: int) -> None:
    """Order an issuance. It is valid for only one second, so sign it again if it expires first."""
    while True:
        response = network.edge.submit(token, network.build_issue(1_000, number), wait="final")
        if response.status != 400 or response.code != "PAST_DEADLINE":
            break
    assert response.status == 200


def test_node_with_archive_setting_prunes_old_blocks(tmp_path: Path) -> None:
    parameters = Parameters(
        max_validity_ms=2_000, window_ms=1_000, idle_block_ms=50, checkpoint_ms=100
    )
    network = RealNetwork(tmp_path / "network", parameters)
    node_folder = network.folder / "nodes" / "bank-a"
    config = node_folder / "node.toml"
    config_text = config.read_text().replace("# archive =", "keep_days = 0\narchive =")
    config.write_text(config_text)
    with network:
        token = network.token("central-bank")
        issue_with_retry(network, token, 1)
        path = f"/v1/receipts/{network.root_account(1).hex()}/{(1).to_bytes(32, 'big').hex()}"
        wait_until(lambda: network.edge.call("GET", path, token=token).status != 200)
        response = network.edge.call("GET", path, token=token)
        assert (response.status, response.code) == (410, "BELOW_SNAPSHOT")
        issue_with_retry(network, token, 2)
    assert bytes(network.root_account(1)) not in b"".join(
        [path.read_bytes() for path in (node_folder / "archive").iterdir()]
    )
