"""Tests for the stall reason that a validator reports when the cause is local or on its connection
to one peer.
"""

from msgspec.structs import replace

from tallystick.consensus.pbft.messages import MESSAGE, Disagree, Proposal, Vote
from tallystick.consensus.stall_status import Phase, WaitStatus
from tallystick.network.wire.frames import Channel, unpack
from tallystick.network.wire.ids import Epoch, Height, Link, NodeId, View
from tallystick.network.wire.vote_signing import Phase as Kind
from tallystick.network.wire.vote_signing import build_disagree_message
from tallystick.node.core.events import PeerDown, PeerFrame, PeerUp, Wait
from tallystick.node.core.ledger.block_data import decode_block
from tallystick.node.core.messages import BODY_MESSAGE, Forward
from tallystick.node.core.observer_replica import ObserverReplica
from tallystick.node.storage.memory_store import MemoryStore
from tests.sim.crypto import Signer
from tests.unit.node.core.replica_network import STEADY, FakeNode, ReplicaNetwork


def get_waiting_status(replicas: ReplicaNetwork, node: int) -> WaitStatus:
    return replicas.get_replica(node).status().waiting


class FrameDroppingNetwork(ReplicaNetwork):
    """A test network that drops selected frames."""

    def should_drop(self, sender: NodeId, to: NodeId, frame: bytes) -> bool:
        raise NotImplementedError

    def post(self, box: FakeNode, event: object) -> None:
        if isinstance(event, PeerFrame) and self.should_drop(event.peer, box.node, event.frame):
            return
        super().post(box, event)  # type: ignore[arg-type]


class DropBodiesToNode3(FrameDroppingNetwork):
    def should_drop(self, sender: NodeId, to: NodeId, frame: bytes) -> bool:
        return to == 3 and unpack(frame)[0] is Channel.BODIES


class DropVotes(FrameDroppingNetwork):
    """A test network that drops all votes."""

    def should_drop(self, sender: NodeId, to: NodeId, frame: bytes) -> bool:
        channel, payload = unpack(frame)
        return channel is Channel.CONSENSUS and isinstance(MESSAGE.decode(payload), Vote)


def test_stall_on_missing_transactions_names_queried_peer() -> None:
    replicas = DropBodiesToNode3()
    replicas.cut = {
        (2, 3),
        (1, 3),
    }  # drop the other votes too, or it would fetch the final block
    replicas.submit(0, replicas.issue(), wait=Wait.RECEIVED)
    replicas.advance_time(40)
    status = get_waiting_status(replicas, 3)
    assert status.phase is Phase.BODIES
    assert len(status.awaited) == 1
    assert status.awaited[0] in (0, 1, 2)
    assert "1 transactions of the proposed block" in status.unblocks


def test_hung_disk_is_reported_as_disk_stall() -> None:
    replicas = ReplicaNetwork()
    replicas.get_node(2).held = []
    replicas.cut = {(1, 2), (3, 2)}
    replicas.submit(0, replicas.issue(), wait=Wait.RECEIVED)
    status = get_waiting_status(replicas, 2)
    assert (status.phase, status.awaited, status.needed) == (Phase.DISK, (2,), 1)
    assert status.since_ms == replicas.now_ms
    replicas.resume_disk(2)
    assert get_waiting_status(replicas, 2).phase is not Phase.DISK


def test_future_block_is_reported_as_clock_stall() -> None:
    replicas = ReplicaNetwork(running=(0, 1, 2, 3))
    replicas.cut = {(0, 3), (1, 3), (2, 3)}
    replicas.now_ms += 5_000  # to validator 3, the leader's clock appears to be ahead
    replicas.submit(0, replicas.issue(), wait=Wait.RECEIVED)
    proposal = [
        message for message in replicas.sent_consensus_messages(0) if isinstance(message, Proposal)
    ][-1]
    forward = [
        message for message in replicas.sent_body_messages(0) if isinstance(message, Forward)
    ][-1]
    replicas.now_ms -= 5_000
    replicas.deliver_frame(0, 3, Channel.BODIES, BODY_MESSAGE.encode(forward))
    replicas.deliver_consensus(0, 3, proposal)
    status = get_waiting_status(replicas, 3)
    assert (status.phase, status.awaited) == (Phase.CLOCK, (3,))
    assert "clock to reach 2025-11-24 16:00:04 UTC" in status.unblocks


def test_replica_reports_missing_prepare_votes() -> None:
    replicas = DropVotes()
    replicas.submit(0, replicas.issue(), wait=Wait.RECEIVED)
    status = get_waiting_status(replicas, 1)
    assert (status.phase, status.awaited, status.needed) == (Phase.PREPARES, (0, 2, 3), 2)


def test_catch_up_status_reports_target_and_peer() -> None:
    replicas = ReplicaNetwork(running=(0, 1, 2))
    for _ in range(12):
        replicas.submit(0, replicas.issue())
    replicas.cut = {(node, 3) for node in range(3)}
    replicas.start(3)
    replicas.run_until_idle()
    assert not replicas.get_replica(3).status().final_since_start
    decided = next(
        message
        for message in replicas.sent_consensus_messages(0)
        if type(message).__name__ == "Decided"
    )
    replicas.deliver_consensus(0, 3, decided)
    replicas.advance_time(150)
    status = replicas.get_replica(3).status()
    assert status.catch_up_to == replicas.get_replica(0).ledger.height
    assert status.waiting.phase is Phase.CATCH_UP
    assert status.waiting.needed == 1
    assert len(status.waiting.awaited) == 1
    replicas.cut = set()
    replicas.advance_time(3_000)
    assert replicas.get_replica(3).status().catch_up_to is None
    assert replicas.get_replica(3).status().final_since_start


def test_status_lists_down_peers_with_timestamps() -> None:
    replicas = ReplicaNetwork(running=(0, 1, 2))
    started_ms = replicas.now_ms
    replicas.advance_time(500)
    assert replicas.get_replica(0).status().peers_down == ((3, started_ms),)
    replicas.deliver_event(0, PeerDown(NodeId(2)))
    assert replicas.get_replica(0).status().peers_down == ((2, started_ms + 500), (3, started_ms))
    status = get_waiting_status(replicas, 0)
    assert (status.phase, status.awaited, status.needed) == (Phase.CONNECTIONS, (2, 3), 1)
    replicas.deliver_event(0, PeerUp(NodeId(2)))
    assert replicas.get_replica(0).status().peers_down == ((3, started_ms),)


def test_engine_halt_stops_node_and_appears_in_status() -> None:
    replicas = DropCommits(parameters=replace(STEADY, view_timeout_ms=300))
    replicas.submit(0, replicas.issue(), wait=Wait.RECEIVED)
    core = replicas.get_replica(3)
    tip = [
        message for message in replicas.sent_consensus_messages(0) if isinstance(message, Proposal)
    ][-1]
    block = decode_block(tip.block)
    assert block is not None
    replicas.advance_time(1_500)
    assert core.status().view > 0
    for member in (1, 2):
        replicas.deliver_consensus(
            member,
            3,
            make_disagreement(replicas, member, core.status().view, block.height, block.link),
        )
    assert core.halted is not None
    assert f"executed the block proposed at height {block.height} differently" in core.halted
    assert replicas.get_node(3).halted == core.halted
    status = core.status()
    assert (status.halted, status.waiting.phase) == (core.halted, Phase.PEOPLE)
    assert status.waiting.awaited == ()


class DropCommits(FrameDroppingNetwork):
    """A test network in which blocks are prepared but never committed."""

    def should_drop(self, sender: NodeId, to: NodeId, frame: bytes) -> bool:
        channel, payload = unpack(frame)
        message = MESSAGE.decode(payload) if channel is Channel.CONSENSUS else None
        return isinstance(message, Vote) and message.phase == Kind.COMMIT


def make_disagreement(
    replicas: ReplicaNetwork, member: int, view: int, height: int, link: Link
) -> Disagree:
    """Return a validly signed statement that executing the block produced a different block
    hash.
    """
    own_link, epoch = Link(b"\x01" * 32), Epoch(0)
    message = build_disagree_message(
        replicas.purse.chain, 0, epoch, View(view), Height(height), link, own_link
    )
    signature = Signer(NodeId(member), replicas.keys).sign(message)
    return Disagree(epoch, View(view), Height(height), link, own_link, signature)


def test_observer_status_names_followed_validators() -> None:
    replicas = ReplicaNetwork(running=())
    observer = ObserverReplica(
        NodeId(65_000), replicas.genesis, MemoryStore(), replicas.now_ms, replicas.keys.verify
    )
    status = observer.status().waiting
    assert (status.phase, status.awaited, status.needed) == (Phase.CONNECTIONS, (0, 1, 2, 3), 1)
    observer.handle(PeerUp(NodeId(2)), replicas.now_ms)
    status = observer.status().waiting
    assert (status.phase, status.awaited, status.needed) == (Phase.CATCH_UP, (2,), 1)
    assert not observer.status().final_since_start
