"""Recomputes each epoch's validator set from genesis and the settled changes, and checks blocks and
votes against it (I1, I2, I5, I11; P18, P27).

This checker shares no code with the contracts. Each block must belong to the epoch that the
preceding blocks determine, and be certified by a quorum of that epoch's validators with their own
keys. A block that settles a change is the last of its epoch and names the next set. A validator
must not sign in an epoch that excludes it or that it has left. Statements are compared within their
epoch.
"""

from collections.abc import Callable
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field
from typing import Generic, TypeVar

from msgspec.structs import replace

from tallystick.consensus.accountability.double_sign_guard import GUARD_RECORD
from tallystick.consensus.pbft.messages import MESSAGE as PBFT_MESSAGE
from tallystick.consensus.pbft.messages import get_message_epoch as pbft_epoch_of
from tallystick.consensus.raft.messages import MESSAGE as RAFT_MESSAGE
from tallystick.consensus.raft.messages import (
    AppendAck,
    AppendEntries,
    Countersignature,
    RequestVote,
    RequestVoteReply,
)
from tallystick.consensus.raft.messages import get_message_epoch as raft_epoch_of
from tallystick.network.proofs.quorum_certificates import (
    Certificate,
    max_byzantine_faults,
    max_crash_faults,
    pbft_quorum_size,
    raft_quorum_size,
)
from tallystick.network.proofs.receipts import Outcome, Status
from tallystick.network.wire.blocks import NO_CHANGE
from tallystick.network.wire.frames import Channel
from tallystick.network.wire.genesis import Genesis, chain_of, genesis_hash
from tallystick.network.wire.ids import Epoch, NodeId
from tallystick.network.wire.membership import EpochMembers, MemberEntry, members_digest
from tallystick.network.wire.reason_codes import BY_NUMBER
from tallystick.network.wire.transactions import ActivateSpare, ChangeMembers, Transaction
from tallystick.network.wire.vote_signing import Phase, vote_message
from tallystick.node.core.ledger.block_record import BlockRecord
from tests.sim.checkers import require
from tests.sim.checkers.ballots import RaftMessageChecker
from tests.sim.checkers.votes import PbftVoteChecker, extract_statement
from tests.sim.crypto import VoteKeys

Entries = dict[int, MemberEntry]


class EpochChecker:
    """The validator sets of one run, by epoch."""

    def __init__(self, genesis: Genesis, keys: VoteKeys) -> None:
        self._chain, self._lane = chain_of(genesis_hash(genesis)), genesis.lane
        self._keys = keys
        self._byzantine = genesis.engine == "pbft"
        self.validator_sets: list[Entries] = [{entry.id: entry for entry in genesis.members}]
        self.spares = {spare.id: spare.participant for spare in genesis.spares}
        self.rotations = 0
        self._max_validity_ms = genesis.parameters.max_validity_ms
        self._moves: dict[int, tuple[NodeId, int]] = {}
        """The id that each validator took at its last change at level 8, and the block time."""
        self.closing_heights: list[int] = []
        """The height of the last block of each closed epoch."""
        self.answered: dict[bytes, Status] = {}
        """The outcome of each validator set change, by transaction id."""

    @property
    def crashes_only(self) -> bool:
        """Whether the network tolerates only crash faults (Raft)."""
        return not self._byzantine

    @property
    def epoch(self) -> int:
        return len(self.validator_sets) - 1

    @property
    def members(self) -> Entries:
        return self.validator_sets[-1]

    def get_validator_ids(self, epoch: int) -> tuple[int, ...]:
        """Return the epoch's validator ids in ascending order. Raise `Violation` if the epoch has
        not begun.
        """
        require(
            epoch <= self.epoch,
            "P27",
            f"somebody speaks in epoch {epoch}, and {self.epoch} is the last",
        )
        return tuple(sorted(self.validator_sets[epoch]))

    def list_vote_keys(self, node: int) -> set[bytes]:
        """Return every key that a validator has had, and the one that it started with."""
        keys = {members[node].vote_key for members in self.validator_sets if node in members}
        return keys | {self._keys.public[node]}

    def quorum_size(self, epoch: int) -> int:
        count = len(self.validator_sets[epoch])
        return pbft_quorum_size(count) if self._byzantine else raft_quorum_size(count)

    def max_faults(self, epoch: int) -> int:
        count = len(self.validator_sets[epoch])
        return max_byzantine_faults(count) if self._byzantine else max_crash_faults(count)

    def exceeds_fault_limit(self, holders: AbstractSet[int]) -> bool:
        """Return whether `holders` includes more than f validators of some epoch, so that at least
        one is not faulty.
        """
        return any(
            len(holders & self.validator_sets[epoch].keys()) > self.max_faults(epoch)
            for epoch in range(len(self.validator_sets))
        )

    # -- blocks, in order --------------------------------------------------------------------------

    def check_certificate(self, name: str, height: int, record: BlockRecord) -> None:
        """Verify the quorum certificate of the first honest node to have this block."""
        epoch, certificate = self.epoch, record.certificate
        require(
            record.header.epoch == certificate.epoch == epoch,
            "I2",
            f"{name}: block {height} is of epoch {record.header.epoch}, certified in {certificate.epoch}, due in {epoch}",
        )
        signers = {vote.signer for vote in certificate.votes}
        unknown_signers = sorted(signers - self.members.keys())
        require(
            not unknown_signers,
            "P27",
            f"{name}: {unknown_signers} vote for {height} in epoch {epoch}, which does not name them",
        )
        require(len(signers) >= self.quorum_size(epoch), "I2", f"{name} has no quorum for {height}")
        if certificate.height == height:
            self._verify_votes(name, certificate)

    def _verify_votes(self, name: str, certificate: Certificate) -> None:
        message = vote_message(
            self._chain,
            self._lane,
            certificate.epoch,
            certificate.view,
            certificate.height,
            Phase.COMMIT,
            certificate.link,
            certificate.parent_link,
        )
        for vote in certificate.votes:
            key = self.members[vote.signer].vote_key
            is_valid = self._keys.verify(key, message, vote.signature)
            require(
                is_valid,
                "I2",
                f"{name} counts a forged vote of {vote.signer} for {certificate.height}",
            )

    def apply_block(
        self,
        height: int,
        record: BlockRecord,
        outcomes: list[tuple[Transaction, Outcome]],
        follows_moves: bool,
    ) -> list[str]:
        """Apply a block's validator set changes, and return the cases of level 8 that occurred.

        With `follows_moves`, no change by a bank defeats a removal that may have been signed first.
        """
        settled: list[ActivateSpare | ChangeMembers] = []
        members, cases = dict(self.members), []
        for change, outcome in outcomes:
            if not isinstance(change, ActivateSpare | ChangeMembers):
                continue
            status = self.answered[change.id] = Status(outcome.status)
            is_open = not settled
            if follows_moves and isinstance(change, ChangeMembers) and change.leaving:
                is_open = all(isinstance(earlier, ActivateSpare) for earlier in settled)
                leaving = tuple(
                    self._follow_moves(change, node, members) for node in change.leaving
                )
                self._check_removal(outcome, is_open, members.keys() >= set(leaving))
                if status == Status.SETTLED:
                    if leaving != change.leaving:
                        cases.append("Level 8: removal followed a move")
                    cases += ["Level 8: removal after a bank's change in its block"] * len(settled)
                change = replace(change, leaving=leaving)  # as the ledger reads it
            if status == Status.SETTLED:
                require(is_open, "I2", f"several changes settle in block {height}")
                settled.append(change)
                self._apply_change(change, members)
                if follows_moves and isinstance(change, ActivateSpare):
                    self._moves[change.member] = change.spare, record.header.time_ms
        closes_epoch = record.result.next_epoch != NO_CHANGE
        require(
            closes_epoch == bool(settled),
            "I2",
            f"block {height} closes its epoch: {closes_epoch}, for {len(settled)} changes",
        )
        if not settled:
            return cases
        self.validator_sets.append(members)
        self.closing_heights.append(height)
        entries = tuple(self.members[node] for node in sorted(self.members))
        expected_digest = members_digest(EpochMembers(Epoch(self.epoch), entries))
        require(
            record.result.next_epoch == expected_digest,
            "I2",
            f"block {height} names another set than {sorted(self.members)}",
        )
        return cases

    def _follow_moves(self, removal: ChangeMembers, node: NodeId, members: Entries) -> NodeId:
        """Return the id that a validator has now, if it moved after `removal` could be signed."""
        while node not in members and node in self._moves:
            spare, moved_ms = self._moves[node]
            if spare == node or moved_ms < removal.valid_until_ms - self._max_validity_ms:
                break
            node = spare
        return node

    @staticmethod
    def _check_removal(outcome: Outcome, is_open: bool, has_targets: bool) -> None:
        reason = BY_NUMBER[outcome.reason].code if outcome.reason else "SETTLED"
        is_defeated = {"EPOCH_CLOSING": is_open, "UNKNOWN_MEMBER": has_targets}.get(reason)
        require(not is_defeated, "I2", "a bank's change defeated the removal of a validator")
        require(has_targets or reason != "SETTLED", "I2", "an unknown validator was removed")

    def _apply_change(self, change: ActivateSpare | ChangeMembers, entries: Entries) -> None:
        if isinstance(change, ActivateSpare):
            replaced = entries.pop(change.member)
            entries[change.spare] = MemberEntry(
                change.spare,
                replaced.name,
                replaced.participant,
                change.vote_key,
                change.tls_key_hash,
            )
            if change.spare == change.member:
                self.rotations += 1
            else:
                del self.spares[change.spare]
        else:
            for node in change.leaving:
                del entries[node]
            entries |= {entry.id: entry for entry in change.joining}
            self.spares |= {spare.id: spare.participant for spare in change.spares}


T = TypeVar("T", PbftVoteChecker, RaftMessageChecker)


@dataclass(slots=True)
class PerEpochChecker(Generic[T]):
    """Keeps one `PbftVoteChecker` or `RaftMessageChecker` checker for each epoch of a run."""

    epochs: EpochChecker
    create_checker: Callable[[int], T]
    checkers: dict[int, T] = field(default_factory=dict)
    latest: dict[int, int] = field(default_factory=dict)
    """The highest epoch in which each validator has made a binding statement."""

    def of(self, epoch: int) -> T:
        if epoch not in self.checkers:
            self.checkers[epoch] = self.create_checker(epoch)
        return self.checkers[epoch]

    def check_sent_frame(
        self,
        signer: int,
        to: int | None,
        frame: bytes,
        durable: bytes | None,
        final: dict[int, bytes],
    ) -> None:
        if frame[0] != Channel.CONSENSUS:
            return
        epoch, is_validator_message, is_binding = self._classify_message(signer, frame[1:])
        if is_validator_message:
            ids, previous_epoch = self.epochs.get_validator_ids(epoch), self.latest.get(signer, 0)
            require(signer in ids, "P27", f"{signer} speaks in epoch {epoch} of {ids}")
            if is_binding:
                require(
                    epoch >= previous_epoch,
                    "P27",
                    f"{signer} signs in epoch {epoch} after one of {previous_epoch}",
                )
                self.latest[signer] = epoch
        self.of(epoch).check_sent_frame(signer, to, frame, durable, final)

    def _classify_message(self, signer: int, payload: bytes) -> tuple[int, bool, bool]:
        """Return the message's epoch, whether it was sent as a validator of that epoch, and whether
        it binds its sender.
        """
        raise NotImplementedError

    def on_guard_written(self, signer: int, record: bytes) -> None:
        self.of(GUARD_RECORD.decode(record).epoch).on_guard_written(signer, record)

    def on_restart(self, signer: int, durable: bytes | None) -> None:
        if durable is not None:
            self.of(GUARD_RECORD.decode(durable).epoch).on_restart(signer, durable)

    @property
    def view_changes(self) -> int:
        return sum(checker.view_changes for checker in self.checkers.values())


class VotesByEpoch(PerEpochChecker[PbftVoteChecker]):
    """Checks PBFT votes, epoch by epoch."""

    def __init__(self, epochs: EpochChecker) -> None:
        super().__init__(epochs, self._create_checker)

    def _create_checker(self, epoch: int) -> PbftVoteChecker:
        ids = self.epochs.get_validator_ids(epoch)
        return PbftVoteChecker(len(ids), ids=ids, epoch=epoch)

    def _classify_message(self, signer: int, payload: bytes) -> tuple[int, bool, bool]:
        epoch = pbft_epoch_of(PBFT_MESSAGE.decode(payload)) or 0
        is_signed = (
            extract_statement(signer, payload, self.epochs.get_validator_ids(epoch)) is not None
        )
        return epoch, is_signed, is_signed


class BallotsByEpoch(PerEpochChecker[RaftMessageChecker]):
    """Checks Raft votes, epoch by epoch."""

    def __init__(self, epochs: EpochChecker) -> None:
        super().__init__(epochs, self._create_checker)
        self.adopted_count = 0
        """The number of closing blocks that a later leader adopted."""

    def _create_checker(self, epoch: int) -> RaftMessageChecker:
        ids = self.epochs.get_validator_ids(epoch)
        return RaftMessageChecker(max(ids) + 1, self.epochs.quorum_size(epoch), epoch=epoch)

    def _classify_message(self, signer: int, payload: bytes) -> tuple[int, bool, bool]:
        message = RAFT_MESSAGE.decode(payload)
        if isinstance(message, AppendEntries):
            self.adopted_count += sum(entry.carried for entry in message.entries)
        is_validator_message = isinstance(
            message, RequestVote | RequestVoteReply | AppendEntries | AppendAck | Countersignature
        )
        # A pre-vote is not binding. It may be sent before the epoch change is durable, and a crash
        # undoes both.
        is_pre_vote = isinstance(message, RequestVote | RequestVoteReply) and message.pre_vote
        is_refusal = isinstance(message, RequestVoteReply) and not message.granted
        return (
            raft_epoch_of(message),
            is_validator_message,
            is_validator_message and not is_pre_vote and not is_refusal,
        )

    def check_no_commit_lost(self, final_links: dict[int, bytes]) -> None:
        for checker in self.checkers.values():
            checker.check_no_commit_lost(final_links)
