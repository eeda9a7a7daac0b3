"""Safety checks that run after every step of a Raft test cluster.

They cover agreement, election safety, one vote per term, log matching, accurate match indexes,
countersigning only after commit, and linearizable reads. This module also keeps the history that
the checks need.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from itertools import pairwise

from tallystick.consensus.engine_api import Trace
from tallystick.consensus.raft.messages import MESSAGE, Countersignature, RequestVoteReply
from tallystick.network.wire.ids import Link, NodeId
from tests.unit.consensus.raft.fake_replica import InFlightMessage, Member, require


@dataclass(slots=True)
class Checks:
    """Checks the invariants of a Raft cluster and raises `RuleViolation` on a violation."""

    members: Mapping[NodeId, Member]
    leaders: dict[tuple[int, int], NodeId] = field(default_factory=dict)
    links_by_position: dict[tuple[int, int], Link] = field(default_factory=dict)
    committed: dict[int, Link] = field(default_factory=dict)
    votes: dict[tuple[NodeId, int, int], NodeId] = field(default_factory=dict)
    matches: dict[tuple[NodeId, int, int, NodeId], int] = field(default_factory=dict)
    asked: dict[int, int] = field(default_factory=dict)
    """For each read round, the highest height that was final on any node when the read started."""
    answered: int = 0
    rolled_back: set[NodeId] = field(default_factory=set)
    """Validators that were rolled back, so the leader's record of their logs is no longer
    accurate.
    """

    def record_committed(self, height: int, link: Link) -> None:
        committed_link = self.committed.setdefault(height, link)
        require(committed_link == link, f"two blocks are committed at height {height}")

    def on_trace(self, member: Member, trace: Trace) -> None:
        if trace.name == "leader":
            term = member.state.term
            earlier = self.leaders.setdefault((member.epoch, term), member.node)
            require(earlier == member.node, f"two leaders of term {term}")
            log, final = member.state.log, member.state.final_height
            for height, link in self.committed.items():
                if height > final:
                    require(
                        log.block_hash_at(height) == link,
                        f"leader of {term} lacks committed {height}",
                    )

    def on_delivery(self, wire: InFlightMessage) -> None:
        vote = wire.message
        if isinstance(vote, RequestVoteReply) and vote.granted and not vote.pre_vote:
            earlier = self.votes.setdefault((wire.sender, vote.epoch, vote.term), wire.to)
            require(earlier == wire.to, f"{wire.sender} voted twice in term {vote.term}")

    def on_durable_message(self, member: Member, data: bytes) -> None:
        match MESSAGE.decode(data):
            case Countersignature(_, _, height, link):
                entry = next(
                    (block for block in member.disk.kept.values() if block.link == link), None
                )
                durable = entry is not None or any(
                    block.link == link for block in member.disk.final
                )
                require(durable, f"{member.node} countersigned what is not on its disk")
                require(self.committed.get(height) == link, f"{height} was signed, not committed")

    def start_read(self) -> int:
        """Start a read round and record the lowest height that it may return."""
        round_ = len(self.asked) + 1
        self.asked[round_] = max(member.height for member in self.members.values())
        return round_

    def check_read_index(self, round_: int, index: int) -> None:
        require(index >= self.asked[round_], f"read {round_} misses height {self.asked[round_]}")
        self.answered += 1

    def check_step(self, member: Member) -> None:
        """Check the invariants after one step of `member`."""
        state = member.state
        log = state.log
        for previous, following in pairwise(log.entries):
            require(not previous.block.closes, "an entry above the end of its epoch")
            require(following.term >= previous.term, "terms go back")
        for entry in log.entries:
            position = (entry.block.height, entry.term)
            require(
                self.links_by_position.setdefault(position, entry.block.link) == entry.block.link,
                "log matching",
            )
        for height in range(state.final_height + 1, state.commit_index + 1):
            link = log.block_hash_at(height)
            if link is not None:
                self.record_committed(height, link)
        require(state.final_height == member.height, "engine and ledger stand apart")
        require(log.last_height >= state.final_height, "the log ends below the ledger")
        order = log.base_height, state.final_height, state.commit_index, log.last_height
        require(list(order) == sorted(order), f"base, final, commit and last height are {order}")
        require(state.verified_height <= log.last_height, "more is verified than the log has")
        require(log.last_term <= state.term, "the log is ahead of the term")
        if state.is_leader:
            require(state.own_match <= log.last_height, "more is on disk than the log has")
            for progress in [
                peer_progress
                for peer, peer_progress in state.progress.items()
                if peer not in self.rolled_back
            ]:
                require(
                    0 <= progress.match < progress.next <= log.last_height + 1, "not match < next"
                )
                require(progress.match_at_last_heartbeat <= progress.match, "a match went back")
                require(
                    progress.commit_sent <= state.commit_index, "more was told than is committed"
                )
            self._check_match_indexes(member)

    def _check_match_indexes(self, member: Member) -> None:
        state = member.state
        for peer, progress in state.progress.items():
            key = (member.node, member.epoch, state.term, peer)
            require(progress.match >= self.matches.get(key, 0), "match went back")
            self.matches[key] = progress.match
            follower = self.members[peer]
            same_term = (follower.epoch, follower.state.term) == (member.epoch, state.term)
            if (
                follower.up
                and peer not in self.rolled_back
                and same_term
                and progress.match > follower.height
            ):
                link = state.log.block_hash_at(progress.match)
                require(
                    follower.state.log.block_hash_at(progress.match) == link, "match is not true"
                )
