"""Tests that checkpoints continue across validator set changes. Each new validator adds a key, and
each checkpoint uses the keys of its epoch.
"""

import pytest
from msgspec.structs import replace

from tallystick.network.proofs.checkpoints import CheckpointDocument, verify_checkpoint
from tallystick.network.wire.errors import Refused
from tests.unit.node.core.lab import STEADY
from tests.unit.node.core.sync.checkpointing import KEYS
from tests.unit.node.core.test_epoch_change import FRESH, SPARE, Epochs, settled

FEW = replace(STEADY, checkpoint_blocks=10, checkpoint_ms=1_000, idle_block_ms=200)


def lab_of() -> Epochs:
    return Epochs(FEW, real=True, checkpoints=True)


def checkpointed(lab: Epochs, node: int, epoch: int) -> CheckpointDocument:
    """Wait for `node` to have a checkpoint from `epoch`, and return the first one."""
    for _ in range(20):
        lab.pass_time(500)
        for height in range(1, lab.core(node).ledger.height + 1):
            try:
                document, _ = lab.core(node).reader.checkpoint(height)
            except Refused:
                continue
            if document.checkpoint.statement.epoch == epoch:
                return document
    raise AssertionError(f"no checkpoint of epoch {epoch} at node {node}")


def test_when_more_than_n_minus_q_founders_are_gone_there_are_checkpoints_still() -> None:
    """Two of the four original validators leave, so the genesis keys alone could never form a
    quorum again.
    """
    lab = lab_of()
    assert checkpointed(lab, 0, 0).epochs == ()
    settled(lab, 0, lab.activation())
    lab.pass_time(500)
    settled(lab, 0, lab.change((3,), (FRESH,)))
    lab.pass_time(500)
    assert lab.core(0).ledger.members.ids == (0, 2, SPARE, FRESH)
    for node in (0, SPARE, FRESH):
        document = checkpointed(lab, node, 2)
        verdict = verify_checkpoint(document, lab.genesis)
        assert verdict.ok, verdict.failed
        assert len(document.epochs) == 2
        keys = document.epochs[-1].members.checkpoint_keys
        assert keys == tuple(KEYS[each].public_key for each in (0, 2, SPARE, FRESH))


def test_a_checkpoint_of_one_epoch_is_none_of_another() -> None:
    lab = lab_of()
    settled(lab, 0, lab.activation())
    document = checkpointed(lab, 0, 1)
    assert verify_checkpoint(document, lab.genesis).ok
    without = verify_checkpoint(replace(document, epochs=()), lab.genesis)
    assert without.failed is not None
    assert "another epoch" in without.failed.sentence


def test_a_member_whose_key_file_is_another_signs_no_checkpoints_and_votes_on() -> None:
    lab = lab_of()
    lab.core(SPARE).checkpoints.signer = KEYS[0]
    settled(lab, 0, lab.activation())
    document = checkpointed(lab, 0, 1)
    # validators 0, 2 and 3; the spare has the last bit
    assert document.checkpoint.signers[-1] == 0b0111
    assert lab.votes(SPARE)
    assert lab.core(SPARE).halted is None


@pytest.mark.parametrize("node", [2, SPARE])
def test_a_restart_in_a_later_epoch_goes_on_with_that_epochs_keys(node: int) -> None:
    lab = lab_of()
    settled(lab, 0, lab.activation())
    checkpointed(lab, node, 1)
    before = lab.core(node).reader.checkpoint(None)[0].checkpoint.statement.height
    lab.crash(node)
    lab.start(node)
    lab.settle()
    lab.pass_time(3_000)
    newest, _ = lab.core(node).reader.checkpoint(None)
    assert newest.checkpoint.statement.height > before
    assert verify_checkpoint(newest, lab.genesis).ok
