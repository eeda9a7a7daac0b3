"""Builds block proposals and runs the validator on them."""

from msgspec.structs import replace

from tallystick.consensus.pbft.messages import Disagree, Proposal, Vote
from tallystick.network.wire.blocks import compute_link
from tallystick.network.wire.ids import Epoch, Height, Link, NodeId, View
from tallystick.network.wire.vote_signing import build_proposal_message
from tallystick.node.core.events import CheckedBody
from tallystick.node.core.ledger.block_data import BLOCK_DATA, BlockData
from tallystick.node.core.messages import Forward
from tests.unit.node.core.replica_network import STEADY, ReplicaNetwork

PARAMETERS = replace(STEADY, precision_ms=500, late_ms=5_000, block_transactions_max=3)


class ProposalHarness:
    """A fixture in which validator 1 receives arbitrary proposals from the leader, validator 0."""

    def __init__(self, parameters=PARAMETERS) -> None:
        self.cluster = ReplicaNetwork(parameters=parameters)
        self.cluster.submit_one(0, self.cluster.issue())
        for other in (1, 2, 3):
            self.cluster.cut |= {(0, other), (other, 0)}
        for other in (2, 3):
            self.cluster.cut |= {(1, other), (other, 1)}
        self.cluster.sent.clear()
        self.cluster.get_node(1).trace.clear()

    @property
    def height(self) -> int:
        return self.cluster.get_replica(1).ledger.height + 1

    def block(self, *raws: bytes, at_ms: int | None = None, proposer: int = 0) -> BlockData:
        """Execute a block, valid or not, on top of the last final block and return it."""
        ledger = self.cluster.get_replica(0).ledger
        bodies = [check_body(self.cluster, raw) for raw in raws]
        time_ms = self.cluster.now_ms if at_ms is None else at_ms
        return ledger.execute(ledger.link, time_ms, NodeId(proposer), bodies).to_block_data()

    def propose(self, data: BlockData) -> None:
        link = compute_link(data.header, data.result)
        message = build_proposal_message(
            self.cluster.purse.chain,
            0,
            Epoch(0),
            View(0),
            Height(data.header.height),
            link,
            Link(data.header.parent_link),
        )
        signature = self.cluster.keys.sign(0, message)
        proposal = Proposal(Epoch(0), View(0), BLOCK_DATA.encode(data), signature)
        self.cluster.deliver_consensus(0, 1, proposal)

    def hand_over(self, *raws: bytes) -> None:
        self.cluster.deliver_bodies(0, 1, Forward(raws))

    @property
    def prepared_links(self) -> list[Link]:
        return [
            message.link
            for message in self.cluster.sent_consensus_messages(1)
            if isinstance(message, Vote) and message.phase == 1
        ]

    @property
    def disagreements(self) -> list[Disagree]:
        return [
            message
            for message in self.cluster.sent_consensus_messages(1)
            if isinstance(message, Disagree)
        ]

    @property
    def verdicts(self) -> list[str]:
        return [
            str(event.facts["verdict"]) for event in self.cluster.get_node(1).find_traces("refused")
        ]


def check_body(cluster: ReplicaNetwork, raw: bytes) -> CheckedBody:
    verdict = cluster.bodies.check(raw)
    if not isinstance(verdict, CheckedBody):
        raise TypeError(verdict)
    return verdict
