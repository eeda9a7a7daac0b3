"""Regression test for a repair that fetches blocks past the end of an epoch. Consensus records from
the old epoch must not carry over to the new one.
"""

import asyncio
from pathlib import Path

from tallystick.consensus.pbft.messages import ViewChange
from tallystick.node.core.ledger import schema
from tallystick.node.maintenance.repair.procedure import RepairTarget, repair
from tallystick.node.storage.memory_store import MemoryStore
from tests.unit.node.core.epoch_network import EpochNetwork, settle_transaction
from tests.unit.node.maintenance.disk import read_rows, write_database
from tests.unit.node.maintenance.sample_ledgers import FakePeer


def test_repair_across_epoch_boundary_drops_old_consensus_records(
    tmp_path: Path,
) -> None:
    cluster = EpochNetwork(running=(0, 1, 2, 3, 7))
    settle_transaction(cluster, 0, cluster.issue())
    cluster.crash(0)  # crash the leader, so that the others leave view 0
    settle_transaction(cluster, 2, cluster.pay())
    cluster.start(0)
    cluster.run_until_idle()
    settle_transaction(cluster, 2, cluster.pay())
    cluster.crash(3)
    rows, guard = cluster.get_node(3).store.snapshot(), cluster.get_node(3).guard.read()
    assert cluster.get_replica(2).status().view > 0
    closing_height = settle_transaction(cluster, 0, cluster.build_spare_activation())
    settle_transaction(cluster, 0, cluster.pay())
    cluster.advance_time(500)

    last_height = int.from_bytes(rows[schema.FINAL][:8], "big")
    lost_key = schema.height_key(schema.BLOCK, last_height)
    directory = write_database(tmp_path, {key: rows[key] for key in rows if key != lost_key})
    target = RepairTarget(directory, cluster.genesis, True, guard)
    result = asyncio.run(
        repair(target, FakePeer(cluster).request_blocks, check_vote=cluster.keys.verify)
    )
    assert result.height == closing_height

    cluster.get_node(3).store = MemoryStore(read_rows(directory))
    cluster.sent.clear()
    cluster.start(3)
    cluster.run_until_idle()
    assert cluster.get_replica(3).status().epoch == 1
    cluster.crash(2)  # a quorum now requires the repaired validator
    assert settle_transaction(cluster, 0, cluster.pay())
    certificates = [
        message.certificate
        for message in cluster.sent_consensus_messages(3)
        if isinstance(message, ViewChange)
    ]
    assert all(certificate is None or certificate.epoch == 1 for certificate in certificates), (
        certificates
    )
