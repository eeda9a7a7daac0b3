"""Tests that a transaction type that the current protocol level does not support is refused before
ordering, with an explanation, unless a block at a higher level needs it.
"""

from msgspec.structs import astuple

from tallystick.consensus.pbft.messages import MESSAGE, Proposal
from tallystick.network.wire.frames import Channel
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Payment
from tallystick.node.core.events import PeerFrame
from tallystick.node.core.messages import BODY_MESSAGE, BodiesResponse
from tests.unit.node.core.replica_network import ReplicaNetwork
from tests.unit.node.core.upgrade_cluster import UpgradeCluster


def test_unsupported_type_is_refused_without_using_id() -> None:
    network = ReplicaNetwork(level=1)
    transfer = network.transfer(1)
    payment = Payment(
        transfer.chain,
        transfer.lane,
        transfer.account,
        transfer.id,
        transfer.valid_until_ms,
        transfer.payload_root,
        transfer.creditor,
        transfer.asset,
        transfer.amount_minor,
        0,
        bytes(32),
    )
    answer = network.submit_one(0, network.sign(payment, 1))
    assert (answer.state, answer.reason) == ("refused", RejectReason.NOT_AT_THIS_LEVEL)
    assert "does not support this transaction type yet" in RejectReason.NOT_AT_THIS_LEVEL.sentence
    assert network.submit_one(0, network.sign(transfer, 1)).state == "final", "its id is still free"


def test_validator_fetches_new_type_before_it_knows_that_upgrade_is_final(monkeypatch) -> None:
    network = UpgradeCluster()
    network.submit_one(0, network.build_upgrade(level=2))
    post = network.post

    def send_only_proposals_and_responses(node, event):
        if node.node == 3 and isinstance(event, PeerFrame):
            codec = {Channel.CONSENSUS: MESSAGE, Channel.BODIES: BODY_MESSAGE}.get(event.frame[0])
            if not (codec and isinstance(codec.decode(event.frame[1:]), Proposal | BodiesResponse)):
                return
        post(node, event)

    monkeypatch.setattr(network, "post", send_only_proposals_and_responses)
    payment = Payment(*astuple(network.transfer())[:9], 0, bytes(32))
    for raw in (network.build_upgrade(level=3), network.sign(payment, 0)):
        token = network.submit(0, raw)
        network.advance_time(100)
        network.deliver_bodies(0, 3, BodiesResponse((raw,)))
    assert (network.level(0), network.level(3)) == (3, 2)
    last_vote = network.get_node(3).find_traces("prepare")[-1]
    assert last_vote.facts["height"] == network.replies[token][0].height
