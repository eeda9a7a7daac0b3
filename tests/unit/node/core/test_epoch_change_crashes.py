"""Regression tests for crashes between any two writes at an epoch boundary. No validator
equivocates or is locked out by its double-sign guard.
"""

import pytest
from msgspec.structs import replace

from tallystick.consensus.pbft.messages import ViewChange, Vote, certificate_digest
from tallystick.network.wire.ids import NodeId
from tallystick.node.core.effects import DiskBatch, Outgoing
from tests.unit.node.core.epoch_network import SPARE, EpochNetwork, settle_transaction
from tests.unit.node.core.replica_network import STEADY

Held = list[tuple[DiskBatch, tuple[Outgoing, ...]]]


def collect_signed_statements(replicas: EpochNetwork) -> dict[tuple[object, ...], bytes]:
    """Return what each validator signed at each position, and fail if any key signed conflicting
    statements.
    """
    statements: dict[tuple[object, ...], bytes] = {}
    for node in replicas.nodes:
        for message in replicas.sent_consensus_messages(node):
            if isinstance(message, Vote):
                position: tuple[object, ...] = (
                    node,
                    message.epoch,
                    message.phase,
                    message.view,
                    message.height,
                )
                assert statements.setdefault(position, message.link) == message.link, position
            elif isinstance(message, ViewChange):
                position = (node, message.epoch, "leaves", message.view)
                digest = certificate_digest(message.certificate)
                assert statements.setdefault(position, digest) == digest, position
    return statements


def start_change_with_held_disk(replicas: EpochNetwork, node: int) -> Held:
    """Start a validator set change while delaying the disk writes of `node`."""
    replicas.get_node(node).held = []
    replicas.submit(
        0, *[replicas.pay() for _ in range(3)], replicas.build_spare_activation(), replicas.pay()
    )
    replicas.advance_time(400)
    held_writes = replicas.get_node(node).held
    assert held_writes is not None
    return held_writes


@pytest.mark.long(after=1)
@pytest.mark.parametrize("pipeline", [1, 4])
@pytest.mark.parametrize("node", [0, 2, SPARE])
def test_node_recovers_from_crash_at_any_write_during_epoch_change(
    node: int, pipeline: int
) -> None:
    parameters = replace(STEADY, pipeline=pipeline, block_transactions_max=2)
    crash_index, has_more_writes = 0, True
    while has_more_writes:
        for torn in (False, True):
            replicas = EpochNetwork(parameters)
            settle_transaction(replicas, 0, replicas.issue())
            held_writes = start_change_with_held_disk(replicas, node)
            has_more_writes = crash_index < len(held_writes)
            for batch, outgoing in held_writes[:crash_index]:
                replicas.get_node(node).held = None
                replicas._write_batch(replicas.get_node(node), batch, outgoing)
            if torn and has_more_writes:
                # written to the database but not to the double-sign guard
                replicas.get_node(node).store.write([held_writes[crash_index][0].pairs])
            replicas.crash(node)
            replicas.get_node(node).held = None
            replicas.advance_time(300)
            replicas.start(node)
            replicas.run_until_idle()
            replicas.advance_time(4_000)
            settle_transaction(replicas, 2, replicas.pay())
            replicas.advance_time(1_500)
            assert set(replicas.epochs_by_node().values()) == {1}
            assert all(box.halted is None for box in replicas.nodes.values())
            signers = {
                position[0] for position in collect_signed_statements(replicas) if position[1] == 1
            }
            assert signers <= {NodeId(member) for member in (0, 2, 3, SPARE)}
            assert replicas.is_in_sync()
        crash_index += 1
    assert crash_index > 1
