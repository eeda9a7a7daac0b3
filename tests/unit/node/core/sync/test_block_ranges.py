"""Tests for serving full blocks to history consumers, both before pruning and after an archive is
restored.
"""

from pathlib import Path

import msgspec
import pytest
from msgspec.structs import replace

from tallystick.network.proofs.block_range import BLOCK_RUN, BlockRange, BlockRangeResponse
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.sync import block_ranges
from tallystick.node.core.sync.block_ranges import run_from
from tallystick.node.maintenance.prune.archive import Archive
from tallystick.node.maintenance.prune.pruner import prune
from tallystick.node.maintenance.prune.unarchive import restore_blocks
from tallystick.node.storage.memory_store import MemoryStore
from tests.unit.node.core.replica_network import STEADY, ReplicaNetwork
from tests.unit.node.maintenance.sample_ledgers import build_populated_cluster, read_stored_rows


@pytest.fixture(scope="module")
def cluster() -> ReplicaNetwork:
    """Return a network with payments followed by enough idle time that the first blocks can be
    pruned.
    """
    cluster = build_populated_cluster(replace(STEADY, max_validity_ms=70_000))
    cluster.advance_time(560_000)
    return cluster


def fetch_block_range(ledger: Ledger, first: int) -> BlockRange:
    response = msgspec.msgpack.decode(run_from(ledger, first), type=BlockRangeResponse)
    assert response.height == ledger.height
    return BLOCK_RUN.decode(bytes(response.run))


def test_block_range_ends_with_certificate_at_size_limit(
    cluster: ReplicaNetwork, monkeypatch: pytest.MonkeyPatch
) -> None:
    ledger = cluster.get_replica(0).ledger
    monkeypatch.setattr(block_ranges, "RANGE_BLOCKS_MAX", 5)
    run = fetch_block_range(ledger, 2)
    assert [block.header.height for block in run.blocks] == [2, 3, 4, 5, 6]
    assert run.certificate.height == run.blocks[-1].header.height
    monkeypatch.setattr(block_ranges, "RANGE_BYTES_MAX", 1)
    assert len(fetch_block_range(ledger, 2).blocks) == 1


def test_range_above_last_block_is_empty(cluster: ReplicaNetwork) -> None:
    ledger = cluster.get_replica(0).ledger
    response = msgspec.msgpack.decode(run_from(ledger, ledger.height + 1), type=BlockRangeResponse)
    assert (response.height, bytes(response.run)) == (ledger.height, msgspec.msgpack.encode(None))


def test_pruned_blocks_are_refused_until_restored(cluster: ReplicaNetwork, tmp_path: Path) -> None:
    store, archive = MemoryStore(read_stored_rows(cluster)), Archive(tmp_path)
    first = prune(store, cluster.genesis, archive).first
    with pytest.raises(Refused) as raised:
        run_from(Ledger(cluster.genesis, store), first - 1)
    assert raised.value.reason is RejectReason.BELOW_SNAPSHOT
    assert raised.value.facts == {"whole_from": first}
    assert fetch_block_range(Ledger(cluster.genesis, store), first).blocks[0].header.height == first
    restore_blocks(store, cluster.genesis, archive, check_vote=cluster.keys.verify)
    assert fetch_block_range(Ledger(cluster.genesis, store), 1) == fetch_block_range(
        cluster.get_replica(0).ledger, 1
    )
