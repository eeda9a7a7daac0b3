"""Regression tests for crashes between any two writes at an epoch boundary. No validator
equivocates or is locked out by its double-sign guard.
"""

import pytest
from msgspec.structs import replace

from tallystick.consensus.pbft.messages import ViewChange, Vote, certificate_digest
from tallystick.network.wire.ids import NodeId
from tallystick.node.core.effects import DiskBatch, Outgoing
from tests.unit.node.core.lab import STEADY
from tests.unit.node.core.test_epoch_change import SPARE, EpochNetwork, settle_transaction

Held = list[tuple[DiskBatch, tuple[Outgoing, ...]]]


def collect_signed_statements(lab: EpochNetwork) -> dict[tuple[object, ...], bytes]:
    """Return what each validator signed at each position, and fail if any key signed conflicting
    statements.
    """
    statements: dict[tuple[object, ...], bytes] = {}
    for node in lab.nodes:
        for message in lab.sent_consensus_messages(node):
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


def start_change_with_held_disk(lab: EpochNetwork, node: int) -> Held:
    """Start a validator set change while delaying the disk writes of `node`."""
    lab.get_node(node).held = []
    lab.submit(0, *[lab.pay() for _ in range(3)], lab.build_spare_activation(), lab.pay())
    lab.advance_time(400)
    held_writes = lab.get_node(node).held
    assert held_writes is not None
    return held_writes


@pytest.mark.parametrize("pipeline", [1, 4])
@pytest.mark.parametrize("node", [0, 2, SPARE])
def test_node_recovers_from_crash_at_any_write_during_epoch_change(
    node: int, pipeline: int
) -> None:
    parameters = replace(STEADY, pipeline=pipeline, block_transactions_max=2)
    crash_index, has_more_writes = 0, True
    while has_more_writes:
        for torn in (False, True):
            lab = EpochNetwork(parameters)
            settle_transaction(lab, 0, lab.issue())
            held_writes = start_change_with_held_disk(lab, node)
            has_more_writes = crash_index < len(held_writes)
            for batch, outgoing in held_writes[:crash_index]:
                lab.get_node(node).held = None
                lab._write_batch(lab.get_node(node), batch, outgoing)
            if torn and has_more_writes:
                # written to the database but not to the double-sign guard
                lab.get_node(node).store.write([held_writes[crash_index][0].pairs])
            lab.crash(node)
            lab.get_node(node).held = None
            lab.advance_time(300)
            lab.start(node)
            lab.run_until_idle()
            lab.advance_time(4_000)
            settle_transaction(lab, 2, lab.pay())
            lab.advance_time(1_500)
            assert set(lab.epochs_by_node().values()) == {1}
            assert all(box.halted is None for box in lab.nodes.values())
            signers = {
                position[0] for position in collect_signed_statements(lab) if position[1] == 1
            }
            assert signers <= {NodeId(member) for member in (0, 2, 3, SPARE)}
            assert lab.is_in_sync()
        crash_index += 1
    assert crash_index > 1
