"""Tests which write batches the runtime may delay: only those that nothing waits for."""

import pytest

from tallystick.node.core.effects import DiskBatch, Effects
from tallystick.node.core.events import Event, Wait
from tallystick.node.core.replica import Replica
from tests.unit.node.core.replica_network import ReplicaNetwork

ENTRY, OTHER = 1, 2


def record_payment_batches(wait: Wait) -> dict[int, list[DiskBatch]]:
    """Settle one payment through `ENTRY`, and return each node's write batches in order."""
    batches: dict[int, list[DiskBatch]] = {node: [] for node in range(4)}

    class RecordingReplica(Replica):
        def handle(self, event: Event, now_ms: int) -> Effects:
            effects = super().handle(event, now_ms)
            if effects.persist is not None:
                assert effects.persist.awaited or not effects.after_persist
                batches[self.node_id].append(effects.persist)
            return effects

    replicas = ReplicaNetwork(make_replica=RecordingReplica)
    replicas.submit_one(ENTRY, replicas.issue())
    for node_batches in batches.values():
        node_batches.clear()
    replicas.submit_one(ENTRY, replicas.pay(), wait)
    return batches


def test_only_votes_and_final_reply_wait_for_disk_sync() -> None:
    batches = record_payment_batches(Wait.FINAL)
    # the payment, PREPARE, COMMIT and the final block
    assert [batch.awaited for batch in batches[ENTRY]] == [False, True, True, True]
    assert [batch.awaited for batch in batches[OTHER]] == [True, True, False]


@pytest.mark.parametrize("wait", [Wait.RECEIVED, Wait.ACCEPTED])
def test_payment_is_synced_when_client_waits_for_it(wait: Wait) -> None:
    assert record_payment_batches(wait)[ENTRY][0].awaited
