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
from tallystick.consensus.raft.elections import vote_statement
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
from tests.sim.checkers import Violation, hold

Entry = tuple[int, int, bytes]
"""A log entry: the term in which it was first proposed, its height and its block hash."""


@dataclass(slots=True)
class Ballots:
    """The votes and acknowledgements that Raft validators have sent so far."""

    members: int
    majority: int
    voted: dict[tuple[int, int], int] = field(default_factory=dict)
    """Maps (term, voter) to the candidate."""
    leaders: dict[int, int] = field(default_factory=dict)
    """Maps each term to its leader."""
    announced: dict[int, int] = field(default_factory=dict)
    """Maps each term to the highest height that its leader announced as committed."""
    promised: dict[int, int] = field(default_factory=dict)
    """Maps each validator to the highest term of its votes and acknowledgements."""
    holders: dict[Entry, set[int]] = field(default_factory=dict)
    """The validators that persisted each entry in the entry's own term. The sets are only counted,
    never iterated.
    """
    countersigned: dict[int, bytes] = field(default_factory=dict)
    """Maps each height to the block hash that was countersigned."""
    _kept: dict[int, dict[int, Slot]] = field(default_factory=dict)
    """The entries in each validator's last durable record, by height."""
    view_changes: int = 0
    """The number of terms that had a candidate."""
    epoch: int = 0
    """The epoch of these terms. A guard that has advanced to a later epoch no longer has
    information about this one.
    """

    # -- disks -------------------------------------------------------------------------------------

    def written(self, signer: int, record: bytes) -> None:
        """Register a double-sign guard record that has become durable."""
        kept = self._kept.setdefault(signer, {})
        for slot in GUARD_RECORD.decode(record).slots:
            if slot.kind == PREPARE and kept.get(slot.height) != slot:
                kept[slot.height] = slot
                entry = (slot.view, slot.height, slot.link)
                self.holders.setdefault(entry, set()).add(signer)

    def restarted(self, signer: int, durable: bytes | None) -> None:
        """Count the entries of a restarted validator's durable record, even if it crashed before
        announcing them.
        """
        if durable is not None:
            self.written(signer, durable)

    # -- outgoing messages -------------------------------------------------------------------------

    def leaves(
        self,
        signer: int,
        to: int | None,
        frame: bytes,
        durable: bytes | None,
        final_links: dict[int, bytes],
    ) -> None:
        """Check a frame that a validator sends. `durable` is its current durable guard record."""
        if frame[0] != Channel.CONSENSUS:
            return
        message = MESSAGE.decode(frame[1:])
        match message:
            case RequestVote(pre_vote=False):
                self._votes(signer, message.term, signer, durable)
            case RequestVoteReply(pre_vote=False, granted=True):
                if to is None:
                    raise Violation("I1", f"member {signer} gives its vote to everybody")
                self._votes(signer, message.term, to, durable)
            case AppendAck():
                self._is_no_older(signer, message.term, "acknowledges")
            case AppendEntries():
                self._leads(signer, message, final_links)
            case Countersignature():
                self._countersigns(signer, message, durable, final_links)
            case _:
                pass

    def _votes(self, voter: int, term: int, candidate: int, durable: bytes | None) -> None:
        name = f"vote of member {voter} for {candidate} in term {term}"
        known = self.voted.setdefault((term, voter), candidate)
        hold(known == candidate, "I5", f"second {name}, after one for {known}")
        self._is_no_older(voter, term, "votes")
        if voter == candidate:
            self.view_changes = max(self.view_changes, term)
        record = _record(name, durable)
        if record.epoch > self.epoch:
            return None
        for slot in record.slots:
            if slot.kind == VIEW_CHANGE:
                same = slot.view == term and slot.link == vote_statement(NodeId(candidate))
                return hold(slot.view > term or same, "I5", f"{name} is not what the guard says")
        raise Violation("I5", f"{name} left before its guard record was durable")

    def _is_no_older(self, member: int, term: int, what: str) -> None:
        known = self.promised.get(member, 0)
        hold(term >= known, "I5", f"member {member} {what} in term {term}, after term {known}")
        self.promised[member] = term

    def _leads(self, leader: int, append: AppendEntries, final: dict[int, bytes]) -> None:
        term = append.term
        known = self.leaders.setdefault(term, leader)
        hold(known == leader, "I1", f"members {known} and {leader} both lead term {term}")
        voters = [v for v in range(self.members) if self.voted.get((term, v)) == leader]
        hold(
            len(voters) >= self.majority, "I1", f"member {leader} leads {term} by votes of {voters}"
        )
        before = self.announced.get(term, 0)
        hold(
            append.commit >= before,
            "I4",
            f"term {term}: commit went from {before} to {append.commit}",
        )
        if append.commit > before:
            self.announced[term] = append.commit
            held = append.commit in final or self._is_held(append.commit, term)
            hold(
                held, "I4", f"{append.commit} is called committed in term {term}, on too few disks"
            )

    def _is_held(self, height: int, term: int) -> bool:
        """Return whether a majority persisted an entry at `height` in the entry's own term, which
        is `term` or earlier.
        """
        return any(
            len(signers) >= self.majority
            for (entry_term, entry_height, _), signers in self.holders.items()
            if entry_height == height and entry_term <= term
        )

    def _countersigns(
        self,
        signer: int,
        said: Countersignature,
        durable: bytes | None,
        final: dict[int, bytes],
    ) -> None:
        name = f"countersignature of member {signer} in term {said.term} at height {said.height}"
        holders = self.holders.get((said.term, said.height, said.link), set())
        committed = len(holders) >= self.majority or self._taken_again(said)
        hold(committed, "I4", f"{name}: only {sorted(holders)} have the entry")
        known = self.countersigned.setdefault(said.height, said.link)
        hold(known == said.link, "I2", f"{name} is for another block than one before")
        ordered = final.get(said.height, said.link)
        hold(ordered == said.link, "I2", f"{name} is for another block than the final one")
        record = _record(name, durable)
        if said.height < record.low or record.epoch > self.epoch:
            return None
        for slot in record.slots:
            if (slot.kind, slot.height) == (COMMIT, said.height):
                same = slot.view == said.term and slot.link == said.link
                return hold(
                    slot.view > said.term or same, "I5", f"{name} is not what the guard says"
                )
        raise Violation("I5", f"{name} left before its guard record was durable")

    def _taken_again(self, said: Countersignature) -> bool:
        """Return whether a later leader adopted this closing block. Such a block may be committed
        in one term and countersigned in a later one.
        """
        return any(
            len(signers) >= self.majority
            for (term, height, link), signers in self.holders.items()
            if term < said.term and (height, link) == (said.height, said.link)
        )

    # -- final checks ------------------------------------------------------------------------------

    def nothing_lost(self, final: dict[int, bytes]) -> None:
        """Check that no countersigned block differs from the final block at its height."""
        for height, link in self.countersigned.items():
            hold(final.get(height, link) == link, "I3", f"a committed block at {height} was lost")


def _record(name: str, durable: bytes | None) -> GuardRecord:
    if durable is None:
        raise Violation("I5", f"{name} left before any guard record was durable")
    return GUARD_RECORD.decode(durable)
