"""Checks the messages that each Raft validator sends (I1, I3, I4, I5).

- A validator votes once per term, even across restarts.
- Each term has one leader, elected by a majority.
- No message is sent before its double-sign guard record is durable.
- A committed or countersigned block is on a majority of disks in that term, and is never replaced.

Sources: the Raft thesis, figure 3.2 (election safety, leader completeness), and
`consensus/raft/DESIGN.md` for the guard's slots.
"""

from dataclasses import dataclass, field

from tallystick.consensus.accountability.double_sign_guard import (
    COMMIT,
    GUARD_RECORD,
    PREPARE,
    VIEW_CHANGE,
    GuardRecord,
    Slot,
)
from tallystick.consensus.raft.elections import vote_digest
from tallystick.consensus.raft.messages import (
    MESSAGE,
    AppendAck,
    AppendEntries,
    Countersignature,
    RequestVote,
    RequestVoteReply,
)
from tallystick.network.wire.frames import Channel
from tallystick.network.wire.ids import NodeId
from tests.sim.checkers import Violation, require

LogEntry = tuple[int, int, bytes]
"""A log entry: the term in which it was first proposed, its height and its block hash."""


@dataclass(slots=True)
class RaftMessageChecker:
    """The votes and acknowledgements that Raft validators have sent so far."""

    members: int
    majority: int
    voted: dict[tuple[int, int], int] = field(default_factory=dict)
    """Maps (term, voter) to the candidate."""
    leaders: dict[int, int] = field(default_factory=dict)
    """Maps each term to its leader."""
    announced_commits: dict[int, int] = field(default_factory=dict)
    """Maps each term to the highest height that its leader announced as committed."""
    highest_terms: dict[int, int] = field(default_factory=dict)
    """Maps each validator to the highest term of its votes and acknowledgements."""
    holders: dict[LogEntry, set[int]] = field(default_factory=dict)
    """The validators that persisted each entry in the entry's own term. The sets are only counted,
    never iterated.
    """
    countersigned: dict[int, bytes] = field(default_factory=dict)
    """Maps each height to the block hash that was countersigned."""
    _durable_slots: dict[int, dict[int, Slot]] = field(default_factory=dict)
    """The entries in each validator's last durable record, by height."""
    view_changes: int = 0
    """The number of terms that had a candidate."""
    epoch: int = 0
    """The epoch of these terms. A guard that has advanced to a later epoch no longer has
    information about this one.
    """

    # -- disks -------------------------------------------------------------------------------------

    def on_guard_written(self, signer: int, record: bytes) -> None:
        """Register a double-sign guard record that has become durable."""
        slots = self._durable_slots.setdefault(signer, {})
        for slot in GUARD_RECORD.decode(record).slots:
            if slot.kind == PREPARE and slots.get(slot.height) != slot:
                slots[slot.height] = slot
                entry = (slot.view, slot.height, slot.link)
                self.holders.setdefault(entry, set()).add(signer)

    def on_restart(self, signer: int, durable_record: bytes | None) -> None:
        """Count the entries of a restarted validator's durable record, even if it crashed before
        announcing them.
        """
        if durable_record is not None:
            self.on_guard_written(signer, durable_record)

    # -- outgoing messages -------------------------------------------------------------------------

    def check_sent_frame(
        self,
        signer: int,
        to: int | None,
        frame: bytes,
        durable_record: bytes | None,
        final_links: dict[int, bytes],
    ) -> None:
        """Check a frame that a validator sends. `durable_record` is its current durable guard
        record.
        """
        if frame[0] != Channel.CONSENSUS:
            return
        message = MESSAGE.decode(frame[1:])
        match message:
            case RequestVote(pre_vote=False):
                self._check_vote(signer, message.term, signer, durable_record)
            case RequestVoteReply(pre_vote=False, granted=True):
                if to is None:
                    raise Violation("I1", f"member {signer} gives its vote to everybody")
                self._check_vote(signer, message.term, to, durable_record)
            case AppendAck():
                self._check_term_monotonic(signer, message.term, "acknowledges")
            case AppendEntries():
                self._check_append_entries(signer, message, final_links)
            case Countersignature():
                self._check_countersignature(signer, message, durable_record, final_links)
            case _:
                pass

    def _check_vote(
        self, voter: int, term: int, candidate: int, durable_record: bytes | None
    ) -> None:
        description = f"vote of member {voter} for {candidate} in term {term}"
        previous = self.voted.setdefault((term, voter), candidate)
        require(previous == candidate, "I5", f"second {description}, after one for {previous}")
        self._check_term_monotonic(voter, term, "votes")
        if voter == candidate:
            self.view_changes = max(self.view_changes, term)
        record = _decode_guard_record(description, durable_record)
        if record.epoch > self.epoch:
            return None
        for slot in record.slots:
            if slot.kind == VIEW_CHANGE:
                matches = slot.view == term and slot.link == vote_digest(NodeId(candidate))
                return require(
                    slot.view > term or matches, "I5", f"{description} is not what the guard says"
                )
        raise Violation("I5", f"{description} left before its guard record was durable")

    def _check_term_monotonic(self, member: int, term: int, action: str) -> None:
        previous = self.highest_terms.get(member, 0)
        require(
            term >= previous,
            "I5",
            f"member {member} {action} in term {term}, after term {previous}",
        )
        self.highest_terms[member] = term

    def _check_append_entries(
        self, leader: int, append: AppendEntries, final_links: dict[int, bytes]
    ) -> None:
        term = append.term
        previous = self.leaders.setdefault(term, leader)
        require(previous == leader, "I1", f"members {previous} and {leader} both lead term {term}")
        voters = [voter for voter in range(self.members) if self.voted.get((term, voter)) == leader]
        require(
            len(voters) >= self.majority, "I1", f"member {leader} leads {term} by votes of {voters}"
        )
        previous_commit = self.announced_commits.get(term, 0)
        require(
            append.commit >= previous_commit,
            "I4",
            f"term {term}: commit went from {previous_commit} to {append.commit}",
        )
        if append.commit > previous_commit:
            self.announced_commits[term] = append.commit
            is_replicated = append.commit in final_links or self._is_on_majority(
                append.commit, term
            )
            require(
                is_replicated,
                "I4",
                f"{append.commit} is called committed in term {term}, on too few disks",
            )

    def _is_on_majority(self, height: int, term: int) -> bool:
        """Return whether a majority persisted an entry at `height` in the entry's own term, which
        is `term` or earlier.
        """
        return any(
            len(signers) >= self.majority
            for (entry_term, entry_height, _), signers in self.holders.items()
            if entry_height == height and entry_term <= term
        )

    def _check_countersignature(
        self,
        signer: int,
        message: Countersignature,
        durable_record: bytes | None,
        final_links: dict[int, bytes],
    ) -> None:
        description = (
            f"countersignature of member {signer} in term {message.term} at height {message.height}"
        )
        holders = self.holders.get((message.term, message.height, message.link), set())
        committed = len(holders) >= self.majority or self._was_adopted_later(message)
        require(committed, "I4", f"{description}: only {sorted(holders)} have the entry")
        previous = self.countersigned.setdefault(message.height, message.link)
        require(
            previous == message.link, "I2", f"{description} is for another block than one before"
        )
        final_link = final_links.get(message.height, message.link)
        require(
            final_link == message.link,
            "I2",
            f"{description} is for another block than the final one",
        )
        record = _decode_guard_record(description, durable_record)
        if message.height < record.low or record.epoch > self.epoch:
            return None
        for slot in record.slots:
            if (slot.kind, slot.height) == (COMMIT, message.height):
                matches = slot.view == message.term and slot.link == message.link
                return require(
                    slot.view > message.term or matches,
                    "I5",
                    f"{description} is not what the guard says",
                )
        raise Violation("I5", f"{description} left before its guard record was durable")

    def _was_adopted_later(self, message: Countersignature) -> bool:
        """Return whether a later leader adopted this closing block. Such a block may be committed
        in one term and countersigned in a later one.
        """
        return any(
            len(signers) >= self.majority
            for (term, height, link), signers in self.holders.items()
            if term < message.term and (height, link) == (message.height, message.link)
        )

    # -- final checks ------------------------------------------------------------------------------

    def check_no_commit_lost(self, final_links: dict[int, bytes]) -> None:
        """Check that no countersigned block differs from the final block at its height."""
        for height, link in self.countersigned.items():
            require(
                final_links.get(height, link) == link,
                "I3",
                f"a committed block at {height} was lost",
            )


def _decode_guard_record(description: str, durable_record: bytes | None) -> GuardRecord:
    if durable_record is None:
        raise Violation("I5", f"{description} left before any guard record was durable")
    return GUARD_RECORD.decode(durable_record)
