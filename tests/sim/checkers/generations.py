"""Checks consensus messages across disaster recoveries, where two machines may hold one key
(I2, I5).

- Only one machine signs for a key in each generation.
- A key never signs two blocks at one position.
- A block is decided once a quorum has signed COMMIT for it, or once a Raft validator has
  countersigned it, even if no node ever collects the signatures. No other block may be decided or
  become final at its height.
"""

from dataclasses import dataclass, field

from tallystick.consensus.accountability.double_sign_guard import generation_for_view
from tallystick.consensus.pbft import messages as pbft
from tallystick.consensus.raft import messages as raft
from tallystick.network.wire.frames import Channel
from tallystick.network.wire.vote_signing import Phase
from tests.sim.checkers import require
from tests.sim.checkers.epochs import EpochChecker
from tests.sim.hosts import Host


def decode_consensus_frame(is_raft: bool, frame: bytes) -> pbft.Message | raft.Message | None:
    """Return the engine's message in a frame, or None if the frame is on another channel."""
    if frame[0] != Channel.CONSENSUS:
        return None
    return (raft.MESSAGE if is_raft else pbft.MESSAGE).decode(frame[1:])


@dataclass(slots=True)
class GenerationChecker:
    epochs: EpochChecker
    machines: dict[tuple[int, int], str] = field(default_factory=dict)
    """Maps (validator, generation) to the name of the machine that signs."""
    votes: dict[tuple[int, int, int, int], dict[int, bytes]] = field(default_factory=dict)
    """Maps (epoch, view, height, phase) to each validator's block hash."""
    decided: dict[int, bytes] = field(default_factory=dict)
    """Maps each height to the hash of the decided block."""

    def check_sent_frame(self, host: Host, frame: bytes) -> None:
        message = decode_consensus_frame(self.epochs.crashes_only, frame)
        match message:
            case pbft.Vote():
                self._check_machine(host, message.view)
                self._check_vote(host, message)
            case raft.Countersignature():
                self._check_machine(host, message.term)
                self._record_decision(message.height, message.link)
            case pbft.Proposal() | pbft.ViewChange():
                self._check_machine(host, message.view)
            case (
                raft.AppendEntries()
                | raft.AppendAck()
                | raft.RequestVote(pre_vote=False)
                | raft.RequestVoteReply(pre_vote=False, granted=True)
            ):
                self._check_machine(host, message.term)

    def check_final_blocks(self, final_links: dict[int, bytes]) -> None:
        for height, link in self.decided.items():
            is_kept = final_links.get(height, link) == link
            require(is_kept, "I2", f"the block that was decided at height {height} was replaced")

    def _check_machine(self, host: Host, view: int) -> None:
        generation = generation_for_view(view)
        first_machine = self.machines.setdefault((host.node, generation), host.name)
        require(
            first_machine == host.name,
            "I5",
            f"{first_machine} and {host.name} both sign in generation {generation}",
        )

    def _check_vote(self, host: Host, vote: pbft.Vote) -> None:
        links = self.votes.setdefault((vote.epoch, vote.view, vote.height, vote.phase), {})
        require(
            links.setdefault(host.node, vote.link) == vote.link,
            "I5",
            f"{host.name} votes for two blocks at height {vote.height} in view {vote.view}",
        )
        signers = sum(link == vote.link for link in links.values())
        if vote.phase == Phase.COMMIT and signers >= self.epochs.quorum_size(vote.epoch):
            self._record_decision(vote.height, vote.link)

    def _record_decision(self, height: int, link: bytes) -> None:
        is_same_block = self.decided.setdefault(height, link) == link
        require(is_same_block, "I2", f"two blocks are decided at height {height}")
