"""Checks the votes, appends, acknowledgements and countersignatures of Raft engines against the
specification.

Raft tolerates only crashes, so every validator is checked. An acknowledgement or vote counts once
it is durable, even if it was never sent. Engines compact their logs, so only the quorum certificate
is available below the final height.
"""

from collections.abc import Callable
from dataclasses import dataclass, field

from tallystick.consensus.engine_api import Block
from tallystick.consensus.raft.messages import (
    MESSAGE,
    AppendAck,
    AppendEntries,
    Countersignature,
    Decided,
    RequestVote,
    RequestVoteReply,
)
from tests.spec.pbft_witness import SpecViolation
from tests.spec.raft_spec import Rules


@dataclass(slots=True)
class RaftChecker:
    members: int
    describe: Callable[[bytes], Block | None]
    rules: Rules = field(default_factory=Rules)
    statements: int = 0
    _votes: dict[tuple[int, int], int] = field(default_factory=dict)
    """Maps (term, voter) to the candidate."""
    _vote_requests: dict[tuple[int, int], tuple[int, int]] = field(default_factory=dict)
    """Maps (term, candidate) to the candidate's last log entry."""
    _leaders: dict[int, int] = field(default_factory=dict)
    _entries: dict[int, dict[int, tuple[int, bytes]]] = field(default_factory=dict)
    """Each term's leader log, as a mapping from height to (entry term, block hash)."""
    _entry_hashes: dict[tuple[int, int], bytes] = field(default_factory=dict)
    """Maps (height, entry term) to the block hash, to check the log matching property."""
    _acked: dict[tuple[int, int], int] = field(default_factory=dict)
    """Maps (term, validator) to its highest match index."""
    _last_acks: dict[int, tuple[int, int, int]] = field(default_factory=dict)
    """Each validator's last acknowledgement as (term, entry term, height). Its log is at least that
    up to date.
    """
    _committed: dict[int, bytes] = field(default_factory=dict)
    _committed_in: dict[int, int] = field(default_factory=dict)
    """Maps each height to the term in which a majority had it. Leaders of earlier terms may lack
    the entry.
    """
    _countersigners: dict[tuple[int, int, bytes], set[int]] = field(default_factory=dict)

    @property
    def majority(self) -> int:
        return self.members // 2 + 1

    def said(self, sender: int, data: bytes, to: int | None = None) -> None:
        """Check a message, which is already durable if the protocol requires it. `to` is the
        recipient of a vote. Raise `SpecViolation` on a violation.
        """
        message = MESSAGE.decode(data)
        self.statements += 1
        match message:
            case RequestVote() if not message.pre_vote:
                self._vote_requests[message.term, sender] = (message.last_term, message.last_height)
                self._record_vote(message.term, sender, sender)
            case RequestVoteReply() if message.granted and not message.pre_vote and to is not None:
                self._check_vote(sender, message.term, to)
            case AppendEntries():
                self._check_append(sender, message)
            case AppendAck():
                self._check_ack(sender, message)
            case Countersignature():
                self._check_countersignature(sender, message)
            case Decided(certificate):
                position = (certificate.view, certificate.height, certificate.link)
                has_majority = len(self._countersigners.get(position, set())) >= self.majority
                self._require(has_majority, sender, "shows a certificate that nobody could make")
            case _:
                pass

    # -- elections ---------------------------------------------------------------------------------

    def _record_vote(self, term: int, voter: int, candidate: int) -> None:
        earlier_vote = self._votes.setdefault((term, voter), candidate)
        self._require(
            earlier_vote == candidate,
            voter,
            f"votes for {earlier_vote} and {candidate} in term {term}",
        )

    def _check_vote(self, voter: int, term: int, candidate: int) -> None:
        if self._votes.get((term, voter)) == candidate:
            return  # a reply to a duplicate request; the voter's log may have grown since
        candidate_last = self._vote_requests.get((term, candidate))
        if candidate_last is None:
            raise SpecViolation(f"member {voter} votes for {candidate}, which does not stand")
        _, *voter_last = self._last_acks.get(voter, (0, 0, 0))
        self._require(
            self.rules.may_lead(candidate_last, (voter_last[0], voter_last[1])),
            voter,
            f"votes for {candidate}, whose log ends at {candidate_last} while its own holds {tuple(voter_last)}",
        )
        self._record_vote(term, voter, candidate)

    def _check_leader(self, sender: int, term: int) -> None:
        if term not in self._leaders:
            votes = sum(self._votes.get((term, node)) == sender for node in range(self.members))
            self._require(votes >= self.majority, sender, f"leads term {term} with {votes} votes")
            self._leaders[term] = sender
        self._require(self._leaders[term] == sender, sender, f"is a second leader of term {term}")

    # -- the log -----------------------------------------------------------------------------------

    def _check_append(self, sender: int, append: AppendEntries) -> None:
        self._check_leader(sender, append.term)
        log = self._entries.setdefault(append.term, {})
        prev_hash = self._entry_hashes.get((append.prev_height, append.prev_term))
        if prev_hash is not None:
            log.setdefault(append.prev_height, (append.prev_term, prev_hash))
        for height, row in enumerate(append.entries, append.prev_height + 1):
            block = self.describe(row.block)
            if block is None:
                raise SpecViolation(f"member {sender} appends what is no block")
            entry = (row.term, bytes(block.link))
            self._require(block.height == height, sender, f"appends another height than {height}")
            self._require(
                log.setdefault(height, entry) == entry, sender, f"changes its log at {height}"
            )
            known_hash = self._entry_hashes.setdefault((height, row.term), entry[1])
            self._require(
                known_hash == entry[1], sender, f"has another block of term {row.term} there"
            )
            if self._committed_in.get(height, append.term) < append.term:
                has_committed_entry = self._committed[height] == entry[1]
                self._require(
                    has_committed_entry, sender, f"lacks what is committed at height {height}"
                )
        committed = max(self._committed, default=0)
        self._advance_commit(append.term)
        is_commit_justified = append.commit <= max(self._committed, default=committed)
        self._require(is_commit_justified, sender, f"says that {append.commit} is committed")

    def _check_ack(self, sender: int, ack: AppendAck) -> None:
        term, match = ack.term, ack.match
        log = self._entries.setdefault(term, {})
        leader = self._leaders.get(term)
        if leader is None:
            # A leader's first entry may become durable before its append is seen.
            votes = [self._votes.get((term, node)) for node in range(self.members)]
            self._require(votes.count(sender) >= self.majority, sender, "acknowledges to nobody")
            leader = self._leaders[term] = sender
        was_sent = match in log or sender == leader or match <= max(self._committed, default=0)
        self._require(was_sent, sender, f"acknowledges {match}, which nobody sent in term {term}")
        self._acked[term, sender] = max(self._acked.get((term, sender), 0), match)
        if match in log and term >= self._last_acks.get(sender, (0, 0, 0))[0]:
            previous_ack = self._last_acks.get(sender, (0, 0, 0))
            self._last_acks[sender] = max(previous_ack, (term, log[match][0], match))
        self._advance_commit(term)

    def _advance_commit(self, term: int) -> None:
        """Commit the highest entry that a majority acknowledged in this term, and all entries below
        it, if that entry is from this term.
        """
        matches = sorted(
            (self._acked.get((term, node), 0) for node in range(self.members)), reverse=True
        )
        index, log = matches[self.majority - 1], self._entries.get(term, {})
        own_term_heights = [height for height in log if height <= index and log[height][0] == term]
        if not own_term_heights or not self.rules.may_count(log[max(own_term_heights)][0], term):
            return
        for height in range(max(own_term_heights), 0, -1):
            if height not in log:
                break
            link = log[height][1]
            committed_hash = self._committed.setdefault(height, link)
            self._committed_in.setdefault(height, term)
            self._require(
                committed_hash == link, None, f"two blocks are committed at height {height}"
            )

    def _check_countersignature(self, sender: int, vote: Countersignature) -> None:
        entry = self._entries.get(vote.term, {}).get(vote.height)
        is_single_node = self.members == 1
        if not is_single_node:
            self._require(
                entry == (vote.term, vote.link), sender, "countersigns no entry of its leader"
            )
            is_committed = self._committed.get(vote.height) == vote.link
            self._require(
                is_committed, sender, f"countersigns height {vote.height} before it commits"
            )
        self._countersigners.setdefault((vote.term, vote.height, vote.link), set()).add(sender)

    def _require(self, allowed: bool, sender: int | None, message: str) -> None:
        if not allowed:
            raise SpecViolation(message if sender is None else f"member {sender} {message}")
