"""Regression tests that a peer is penalized for any forged message that costs the receiver a
signature check.
"""

from msgspec.structs import replace

from tallystick.consensus.pbft.messages import Decided, Disagree
from tallystick.network.proofs.quorum_certificates import Certificate
from tallystick.network.wire.errors import require_present
from tallystick.network.wire.ids import Epoch, Height, Link, View
from tests.unit.node.core.lab import ReplicaNetwork


def list_blamed_peers(lab: ReplicaNetwork, node: int) -> list[tuple[object, object]]:
    return [
        (note.facts["peer"], note.facts["reason"])
        for note in lab.get_node(node).find_traces("peer-garbage")
    ]


def latest_certificate(lab: ReplicaNetwork) -> Certificate:
    return require_present(lab.get_replica(0).ledger.blocks.certificate, "a block is final")


def test_sender_of_forged_certificate_is_penalized() -> None:
    lab = ReplicaNetwork()
    lab.submit_one(0, lab.issue())
    genuine = latest_certificate(lab)
    lab.deliver_consensus(2, 1, Decided(replace(genuine, height=Height(genuine.height + 1))))
    assert list_blamed_peers(lab, 1) == [(2, "forged-certificate")]


def test_valid_or_other_epoch_certificate_does_not_penalize_sender() -> None:
    lab = ReplicaNetwork()
    lab.cut = {(node, 3) for node in range(3)}
    lab.submit_one(0, lab.issue())
    lab.cut = set()
    genuine = latest_certificate(lab)
    lab.deliver_consensus(2, 3, Decided(genuine))
    lab.deliver_consensus(2, 3, Decided(replace(genuine, epoch=Epoch(1), height=Height(9))))
    lab.advance_time(500)
    assert lab.get_replica(3).ledger.height == genuine.height
    assert list_blamed_peers(lab, 3) == []


def test_sender_of_unsigned_disagreement_is_penalized() -> None:
    lab = ReplicaNetwork()
    link = Link(bytes(32))
    lab.deliver_consensus(2, 1, Disagree(Epoch(0), View(0), Height(1), link, link, bytes(64)))
    assert list_blamed_peers(lab, 1) == [(2, "forged-disagreement")]
