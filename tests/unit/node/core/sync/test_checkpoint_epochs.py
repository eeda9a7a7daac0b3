"""Tests that checkpoints continue across validator set changes. Each new validator adds a key, and
each checkpoint uses the keys of its epoch.
"""

import pytest
from msgspec.structs import replace

from tallystick.network.proofs.checkpoints import (
    Checkpoint,
    CheckpointDocument,
    StoredCheckpoint,
    encode_signer_bitmap,
    to_signed_note,
    verify_checkpoint,
)
from tallystick.network.proofs.quorum_certificates import CertVote
from tallystick.network.proofs.trust import get_shared_trust
from tallystick.network.proofs.validator_set import MemberSet
from tallystick.network.wire import bls
from tallystick.network.wire.errors import Refused
from tallystick.wallet.verification.checkpoint_audit import verify_checkpoint_signatures
from tests.unit.node.core.epoch_network import NEW_NODE, SPARE, EpochNetwork, settle_transaction
from tests.unit.node.core.replica_network import STEADY
from tests.unit.node.core.sync.checkpointing import KEYS

PARAMETERS = replace(STEADY, checkpoint_blocks=10, checkpoint_ms=1_000, idle_block_ms=200)


def make_cluster() -> EpochNetwork:
    return EpochNetwork(PARAMETERS, real_keys=True, checkpoints=True)


def wait_for_checkpoint(cluster: EpochNetwork, node: int, epoch: int) -> CheckpointDocument:
    """Wait for `node` to have a checkpoint from `epoch`, and return the first one."""
    for _ in range(20):
        cluster.advance_time(500)
        for height in range(1, cluster.get_replica(node).ledger.height + 1):
            try:
                document, _ = cluster.get_replica(node).reader.checkpoint(height)
            except Refused:
                continue
            if document.checkpoint.statement.epoch == epoch:
                return document
    raise AssertionError(f"no checkpoint of epoch {epoch} at node {node}")


def test_checkpoints_continue_after_genesis_quorum_leaves() -> None:
    """Two of the four original validators leave, so the genesis keys alone could never form a
    quorum again.
    """
    cluster = make_cluster()
    assert wait_for_checkpoint(cluster, 0, 0).epochs == ()
    settle_transaction(cluster, 0, cluster.build_spare_activation())
    cluster.advance_time(500)
    settle_transaction(cluster, 0, cluster.change((3,), (NEW_NODE,)))
    cluster.advance_time(500)
    assert cluster.get_replica(0).ledger.members.ids == (0, 2, SPARE, NEW_NODE)
    for node in (0, SPARE, NEW_NODE):
        document = wait_for_checkpoint(cluster, node, 2)
        verdict = verify_checkpoint(document, cluster.genesis)
        assert verdict.ok, verdict.failed
        assert len(document.epochs) == 2
        keys = document.epochs[-1].members.checkpoint_keys
        assert keys == tuple(KEYS[member].public_key for member in (0, 2, SPARE, NEW_NODE))


def test_checkpoint_fails_without_its_epoch_proof() -> None:
    cluster = make_cluster()
    settle_transaction(cluster, 0, cluster.build_spare_activation())
    document = wait_for_checkpoint(cluster, 0, 1)
    assert verify_checkpoint(document, cluster.genesis).ok
    without_epochs = verify_checkpoint(replace(document, epochs=()), cluster.genesis)
    assert without_epochs.failed is not None
    assert "another epoch" in without_epochs.failed.sentence


def test_validator_with_wrong_checkpoint_key_still_votes() -> None:
    cluster = make_cluster()
    cluster.get_replica(SPARE).checkpoints.signer = KEYS[0]
    settle_transaction(cluster, 0, cluster.build_spare_activation())
    document = wait_for_checkpoint(cluster, 0, 1)
    # validators 0, 2 and 3; the spare has the last bit
    assert document.checkpoint.signers[-1] == 0b0111
    assert cluster.sent_votes(SPARE)
    assert cluster.get_replica(SPARE).halted is None


@pytest.mark.parametrize("node", [2, SPARE])
def test_restart_in_later_epoch_uses_that_epochs_keys(node: int) -> None:
    cluster = make_cluster()
    settle_transaction(cluster, 0, cluster.build_spare_activation())
    wait_for_checkpoint(cluster, node, 1)
    old_height = cluster.get_replica(node).reader.checkpoint(None)[0].checkpoint.statement.height
    cluster.crash(node)
    cluster.start(node)
    cluster.run_until_idle()
    cluster.advance_time(3_000)
    newest, _ = cluster.get_replica(node).reader.checkpoint(None)
    assert newest.checkpoint.statement.height > old_height
    assert verify_checkpoint(newest, cluster.genesis).ok


def test_retired_keys_cannot_sign_a_checkpoint_beyond_their_epoch() -> None:
    cluster = make_cluster()
    genesis, retired = cluster.genesis, MemberSet.from_genesis(cluster.genesis)
    earlier = wait_for_checkpoint(cluster, 0, 0)
    settle_transaction(cluster, 0, cluster.build_spare_activation())
    later = wait_for_checkpoint(cluster, 0, 1)
    get_shared_trust(genesis).extend(later.epochs)
    signers = {0, 1, 2}

    def verify_retired_signatures(height: int) -> tuple[bool, bool]:
        """Return whether a checkpoint and a note that the genesis keys sign are accepted."""
        statement = replace(earlier.checkpoint.statement, height=height)
        message = statement.message(cluster.purse.chain, genesis.lane)
        signature = bls.aggregate([KEYS[node].sign(message) for node in signers])
        checkpoint = Checkpoint(statement, encode_signer_bitmap(retired, signers), signature)
        text = statement.head(genesis).text().encode()
        lines = tuple(CertVote(node, cluster.keys.sign(node, text)) for node in signers)
        note = to_signed_note(StoredCheckpoint(checkpoint, lines), genesis, retired)
        return (
            verify_checkpoint(replace(earlier, checkpoint=checkpoint), genesis).ok,
            verify_checkpoint_signatures(note, genesis, [], ())[-1].ok,
        )

    closing_height = later.epochs[0].header.height
    assert verify_retired_signatures(closing_height) == (True, True)
    assert verify_retired_signatures(closing_height + 1) == (False, False)
    assert verify_checkpoint(earlier, genesis).ok
    assert verify_checkpoint(later, genesis).ok
    _, later_note = cluster.get_replica(0).reader.checkpoint(later.checkpoint.statement.height)
    assert verify_checkpoint_signatures(later_note, genesis, [], ())[-1].ok
