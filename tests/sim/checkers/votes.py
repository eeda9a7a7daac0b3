"""Checks that honest PBFT nodes never send conflicting statements, and never send a statement
before its guard record is durable (I1, I5; "persist before send").

The check covers every kind of statement, including retransmissions. A node may repeat a statement
but never contradict it.
"""

from dataclasses import dataclass, field

from tallystick.consensus.accountability.double_sign_guard import (
    COMMIT,
    GUARD_RECORD,
    NEW_VIEW,
    PREPARE,
    PROPOSE,
    VIEW_CHANGE,
    GuardRecord,
)
from tallystick.consensus.pbft.messages import (
    MESSAGE,
    NewView,
    Proposal,
    ViewChange,
    Vote,
    certificate_digest,
    changes_digest,
    epoch_of,
)
from tallystick.network.proofs.quorum_certificates import faults_of
from tallystick.network.wire.frames import Channel
from tallystick.network.wire.vote_signing import Phase
from tallystick.node.core.ledger.block_data import describe
from tests.sim.checkers import Violation, hold
from tests.spec.pbft_witness import NotAllowed, Witness

NAMES = {
    PROPOSE: "PROPOSE",
    PREPARE: "PREPARE",
    COMMIT: "COMMIT",
    VIEW_CHANGE: "VIEW-CHANGE",
    NEW_VIEW: "NEW-VIEW",
}


@dataclass(frozen=True, slots=True)
class Statement:
    kind: int
    view: int
    height: int
    link: bytes
    parent: bytes = b""


@dataclass(slots=True)
class Votes:
    """All statements that honest validators have signed so far."""

    members: int
    ids: tuple[int, ...] = ()
    """The validator ids in ascending order. Defaults to 0 through `members` - 1."""
    epoch: int = 0
    """The epoch of these statements. A guard that has advanced to a later epoch no longer has
    information about this one.
    """
    said: dict[tuple[int, int, int, int], bytes] = field(default_factory=dict)
    """Maps (signer, kind, view, height) to the block hash."""
    left: dict[int, int] = field(default_factory=dict)
    """The highest view in each signer's VIEW-CHANGE messages."""
    chain: dict[tuple[int, int], tuple[int, bytes]] = field(default_factory=dict)
    """Maps (signer, view) to the height and block hash of the last PREPARE."""
    view_changes: int = 0
    witness: Witness = field(init=False)
    """Checks the first epoch's statements against the specification."""

    def __post_init__(self) -> None:
        self.ids = self.ids or tuple(range(self.members))
        self.witness = Witness(self.members, None, describe, unseen=faults_of(self.members))

    def leaves(
        self,
        signer: int,
        _to: int | None,
        frame: bytes,
        durable: bytes | None,
        final_links: dict[int, bytes],
    ) -> None:
        """Check a frame that an honest node sends. `durable` is its current durable guard
        record.
        """
        if frame[0] != Channel.CONSENSUS:
            return
        statement = self._statement(signer, frame[1:])
        if statement is None:
            return
        self._never_conflicts(signer, statement)
        self._is_durable(signer, statement, durable)
        if statement.kind == PREPARE:
            self._stands_on_the_last(signer, statement, final_links)
        if self.epoch == 0 and epoch_of(MESSAGE.decode(frame[1:])) == 0:
            try:
                self.witness.said(signer, frame[1:])
            except NotAllowed as error:
                raise Violation("spec", str(error)) from error

    def written(self, signer: int, record: bytes) -> None:
        """Ignore a newly durable guard record. `leaves` receives it when a message depends on
        it.
        """

    def restarted(self, signer: int, durable: bytes | None) -> None:
        """Count a restarted validator's durable PREPARE, even if the crash prevented it from being
        sent.
        """
        record = None if durable is None else GUARD_RECORD.decode(durable)
        last = None if record is None else record.prepared
        if record is not None and last is not None:
            known = self.chain.get((signer, last.view), (-1, b""))
            self.chain[signer, last.view] = max(known, (last.height, last.link))
            if record.epoch == 0:
                self.witness.prepared_before(signer, last.view, last.height, last.link)

    def _statement(self, signer: int, payload: bytes) -> Statement | None:
        return statement_of(signer, payload, self.ids)

    def _never_conflicts(self, signer: int, said: Statement) -> None:
        place = (signer, said.kind, said.view, said.height)
        known = self.said.setdefault(place, said.link)
        name = f"{NAMES[said.kind]} of member {signer} in view {said.view} at height {said.height}"
        hold(known == said.link, "I5", f"two different statements: {name}")
        left = self.left.get(signer, 0)
        if said.kind == VIEW_CHANGE:
            if said.view > left:
                self.left[signer] = said.view
                self.view_changes += 1
        elif said.kind != NEW_VIEW:
            hold(said.view >= left, "I5", f"{name} after it had left for view {left}")

    def _is_durable(self, signer: int, said: Statement, durable: bytes | None) -> None:
        name = f"{NAMES[said.kind]} of member {signer} in view {said.view} at height {said.height}"
        if durable is None:
            raise Violation("I5", f"{name} left before any guard record was durable")
        record: GuardRecord = GUARD_RECORD.decode(durable)
        if record.epoch > self.epoch or 0 < said.height < record.low:
            return None
        last = record.prepared
        if said.kind == PROPOSE and last is not None and last.view >= said.view:
            return None  # after a restart, it does not lead this view again
        for slot in record.slots:
            if slot.kind == said.kind and slot.height == said.height:
                newer = slot.view > said.view
                same = slot.view == said.view and slot.link == said.link
                return hold(newer or same, "I5", f"{name} is not what the guard remembers")
        raise Violation("I5", f"{name} left before its guard record was durable")

    def _stands_on_the_last(self, signer: int, said: Statement, final: dict[int, bytes]) -> None:
        last = self.chain.get((signer, said.view))
        if last is not None and last[0] >= said.height:
            return  # a repeat, or a tip that is already final
        if last is not None:
            on_final = final.get(said.height - 1) == said.parent
            hold(
                said.parent == last[1] or on_final,
                "I1",
                f"member {signer} PREPAREd a child of another parent in view {said.view}",
            )
        self.chain[signer, said.view] = (said.height, said.link)


def statement_of(signer: int, payload: bytes, ids: tuple[int, ...]) -> Statement | None:
    """Return the statement that the sender signed in this message, or None. `ids` are the epoch's
    validators in ascending order.
    """
    message = MESSAGE.decode(payload)
    if isinstance(message, Vote):
        kind = PREPARE if message.phase == Phase.PREPARE else COMMIT
        return Statement(kind, message.view, message.height, message.link, message.parent_link)
    if isinstance(message, Proposal):
        block = describe(message.block)
        if block is None:
            raise Violation("I1", f"member {signer} proposed what is no block")
        return Statement(PROPOSE, message.view, block.height, block.link)
    if isinstance(message, ViewChange) and message.signer == signer:
        return Statement(VIEW_CHANGE, message.view, 0, certificate_digest(message.certificate))
    if isinstance(message, NewView) and ids[message.view % len(ids)] == signer:
        return Statement(NEW_VIEW, message.view, 0, changes_digest(message.changes))
    return None
