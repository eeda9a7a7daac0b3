"""Tests that equivocation evidence survives a crash, is available to clients, and cannot fill the
disk.
"""

from msgspec.structs import replace

from tallystick.consensus.pbft.messages import Vote
from tallystick.network.proofs.equivocation import EVIDENCE, Evidence, verify_evidence
from tallystick.network.proofs.equivocation_file import (
    evidence_from_bytes,
    evidence_to_bytes,
    verify_evidence_file,
)
from tallystick.network.proofs.validator_set import MemberSet
from tallystick.network.wire.ids import Epoch, Height, Link, NodeId, View
from tallystick.network.wire.vote_signing import Phase, vote_message
from tallystick.node.core.effect_collector import Step
from tallystick.node.core.ledger import schema
from tallystick.node.core.sync.evidence_store import PER_MEMBER_MAX, EvidenceStore
from tallystick.node.storage.memory_store import MemoryStore
from tests.sim.crypto import Signer
from tests.unit.node.core.epoch_network import SPARE, EpochNetwork, settle_transaction
from tests.unit.node.core.replica_network import ReplicaNetwork


def sign_commit_vote(cluster: ReplicaNetwork, signer: int, height: int, link: Link) -> Vote:
    parent, epoch = Link(bytes(32)), cluster.get_replica(0).ledger.members.epoch
    message = vote_message(
        cluster.purse.chain, 0, epoch, View(0), Height(height), Phase.COMMIT, link, parent
    )
    signature = Signer(NodeId(signer), cluster.keys).sign(message)
    return Vote(Phase.COMMIT, epoch, View(0), Height(height), link, parent, signature)


def send_conflicting_votes(cluster: ReplicaNetwork, signer: int, to: int, height: int) -> None:
    for link in (b"\x01", b"\x02"):
        cluster.deliver_consensus(
            signer, to, sign_commit_vote(cluster, signer, height, Link(link * 32))
        )


def test_evidence_is_readable_and_survives_crash() -> None:
    cluster = ReplicaNetwork()
    height = cluster.get_replica(1).ledger.height + 1
    send_conflicting_votes(cluster, 3, 1, height)
    (file,) = cluster.get_replica(1).reader.list_evidence()
    evidence = file.evidence
    assert (evidence.signer, evidence.height, file.epochs) == (3, height, ())
    verify_evidence(
        evidence,
        MemberSet.from_genesis(cluster.genesis),
        cluster.purse.chain,
        0,
        cluster.keys.verify,
    )
    cluster.crash(1)
    cluster.start(1)
    cluster.run_until_idle()
    assert cluster.get_replica(1).reader.list_evidence() == [file]
    send_conflicting_votes(cluster, 3, 1, height)
    assert cluster.get_replica(1).reader.list_evidence() == [file]
    assert cluster.get_replica(0).reader.list_evidence() == []


def test_evidence_against_spare_validator_includes_epoch_change() -> None:
    """The evidence is the same before and after a crash. Evidence from before the validator set
    change does not include that change.
    """
    cluster = EpochNetwork(real_keys=True)
    send_conflicting_votes(cluster, 3, 2, cluster.get_replica(2).ledger.height + 1)
    closing = settle_transaction(cluster, 2, cluster.build_spare_activation())
    cluster.advance_time(500)
    assert cluster.get_replica(2).ledger.members.epoch == 1
    send_conflicting_votes(cluster, SPARE, 2, cluster.get_replica(2).ledger.height + 1)
    files = cluster.get_replica(2).reader.list_evidence()
    assert [(file.evidence.epoch, file.evidence.signer) for file in files] == [(0, 3), (1, SPARE)]
    assert [[step.header.height for step in file.epochs] for file in files] == [[], [closing]]
    for file in files:
        decoded = evidence_from_bytes(evidence_to_bytes(file))
        assert verify_evidence_file(decoded, cluster.genesis).ok
        misattributed = replace(decoded.evidence, signer=NodeId(2))
        assert not verify_evidence_file(
            replace(decoded, evidence=misattributed), cluster.genesis
        ).ok
    cluster.crash(2)
    cluster.start(2)
    cluster.run_until_idle()
    assert cluster.get_replica(2).reader.list_evidence() == files


def build_evidence_record(signer: int, height: int) -> bytes:
    sample = EVIDENCE.decode(_SAMPLE_EVIDENCE)
    statement = sample.first
    return EVIDENCE.encode(
        Evidence(
            1, 7, 0, Epoch(0), NodeId(signer), 2, View(0), Height(height), statement, statement
        )
    )


def _build_sample_evidence() -> bytes:
    cluster = ReplicaNetwork()
    send_conflicting_votes(cluster, 3, 1, cluster.get_replica(1).ledger.height + 1)
    return EVIDENCE.encode(cluster.get_replica(1).reader.list_evidence()[0].evidence)


_SAMPLE_EVIDENCE = _build_sample_evidence()


def test_evidence_is_limited_per_validator() -> None:
    store, step = EvidenceStore(MemoryStore()), Step()
    for height in range(2 * PER_MEMBER_MAX):
        store.add(build_evidence_record(3, height), step)
    assert len(step.pairs) == PER_MEMBER_MAX
    store.add(build_evidence_record(2, 0), step)
    assert len(step.pairs) == PER_MEMBER_MAX + 1
    assert all(key.startswith(schema.EVIDENCE) for key in step.pairs)


def test_evidence_limit_persists_across_restart() -> None:
    store, step = MemoryStore(), Step()
    first = EvidenceStore(store)
    for height in range(PER_MEMBER_MAX):
        first.add(build_evidence_record(3, height), step)
    store.stage(step.pairs)
    restarted, later_step = EvidenceStore(store), Step()
    restarted.add(build_evidence_record(3, 99), later_step)
    assert later_step.pairs == {}
