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
    get_message_epoch,
)
from tallystick.network.proofs.quorum_certificates import max_byzantine_faults
from tallystick.network.wire.frames import Channel
from tallystick.network.wire.vote_signing import Phase
from tallystick.node.core.ledger.block_data import decode_block
from tests.sim.checkers import Violation, require
from tests.spec.pbft_witness import PbftChecker, SpecViolation

STATEMENT_NAMES = {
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
class PbftVoteChecker:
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
    view_change_views: dict[int, int] = field(default_factory=dict)
    """The highest view in each signer's VIEW-CHANGE messages."""
    chain: dict[tuple[int, int], tuple[int, bytes]] = field(default_factory=dict)
    """Maps (signer, view) to the height and block hash of the last PREPARE."""
    view_changes: int = 0
    witness: PbftChecker = field(init=False)
    """Checks the first epoch's statements against the specification."""

    def __post_init__(self) -> None:
        self.ids = self.ids or tuple(range(self.members))
        self.witness = PbftChecker(
            self.members, None, decode_block, unknown_byzantine=max_byzantine_faults(self.members)
        )

    def check_sent_frame(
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
        statement = self._extract_statement(signer, frame[1:])
        if statement is None:
            return
        self._check_no_conflict(signer, statement)
        self._check_durable(signer, statement, durable)
        if statement.kind == PREPARE:
            self._check_extends_last_prepare(signer, statement, final_links)
        if self.epoch == 0 and get_message_epoch(MESSAGE.decode(frame[1:])) == 0:
            try:
                self.witness.said(signer, frame[1:])
            except SpecViolation as error:
                raise Violation("spec", str(error)) from error

    def on_guard_written(self, signer: int, record: bytes) -> None:
        """Ignore a newly durable guard record. `leaves` receives it when a message depends on
        it.
        """

    def on_restart(self, signer: int, durable: bytes | None) -> None:
        """Count a restarted validator's durable PREPARE, even if the crash prevented it from being
        sent.
        """
        record = None if durable is None else GUARD_RECORD.decode(durable)
        last_prepare = None if record is None else record.prepared
        if record is not None and last_prepare is not None:
            previous = self.chain.get((signer, last_prepare.view), (-1, b""))
            self.chain[signer, last_prepare.view] = max(
                previous, (last_prepare.height, last_prepare.link)
            )
            if record.epoch == 0:
                self.witness.record_unsent_prepare(
                    signer, last_prepare.view, last_prepare.height, last_prepare.link
                )

    def _extract_statement(self, signer: int, payload: bytes) -> Statement | None:
        return extract_statement(signer, payload, self.ids)

    def _check_no_conflict(self, signer: int, statement: Statement) -> None:
        key = (signer, statement.kind, statement.view, statement.height)
        known_link = self.said.setdefault(key, statement.link)
        description = f"{STATEMENT_NAMES[statement.kind]} of member {signer} in view {statement.view} at height {statement.height}"
        require(known_link == statement.link, "I5", f"two different statements: {description}")
        last_view_change = self.view_change_views.get(signer, 0)
        if statement.kind == VIEW_CHANGE:
            if statement.view > last_view_change:
                self.view_change_views[signer] = statement.view
                self.view_changes += 1
        elif statement.kind != NEW_VIEW:
            require(
                statement.view >= last_view_change,
                "I5",
                f"{description} after it had left for view {last_view_change}",
            )

    def _check_durable(self, signer: int, statement: Statement, durable: bytes | None) -> None:
        description = f"{STATEMENT_NAMES[statement.kind]} of member {signer} in view {statement.view} at height {statement.height}"
        if durable is None:
            raise Violation("I5", f"{description} left before any guard record was durable")
        record: GuardRecord = GUARD_RECORD.decode(durable)
        if record.epoch > self.epoch or 0 < statement.height < record.low:
            return None
        last_prepare = record.prepared
        if (
            statement.kind == PROPOSE
            and last_prepare is not None
            and last_prepare.view >= statement.view
        ):
            return None  # after a restart, it does not lead this view again
        for slot in record.slots:
            if slot.kind == statement.kind and slot.height == statement.height:
                is_newer = slot.view > statement.view
                is_same = slot.view == statement.view and slot.link == statement.link
                return require(
                    is_newer or is_same, "I5", f"{description} is not what the guard remembers"
                )
        raise Violation("I5", f"{description} left before its guard record was durable")

    def _check_extends_last_prepare(
        self, signer: int, statement: Statement, final_links: dict[int, bytes]
    ) -> None:
        last_prepare = self.chain.get((signer, statement.view))
        if last_prepare is not None and last_prepare[0] >= statement.height:
            return  # a repeat, or a tip that is already final
        if last_prepare is not None:
            extends_final = final_links.get(statement.height - 1) == statement.parent
            require(
                statement.parent == last_prepare[1] or extends_final,
                "I1",
                f"member {signer} PREPAREd a child of another parent in view {statement.view}",
            )
        self.chain[signer, statement.view] = (statement.height, statement.link)


def extract_statement(signer: int, payload: bytes, ids: tuple[int, ...]) -> Statement | None:
    """Return the statement that the sender signed in this message, or None. `ids` are the epoch's
    validators in ascending order.
    """
    message = MESSAGE.decode(payload)
    if isinstance(message, Vote):
        kind = PREPARE if message.phase == Phase.PREPARE else COMMIT
        return Statement(kind, message.view, message.height, message.link, message.parent_link)
    if isinstance(message, Proposal):
        block = decode_block(message.block)
        if block is None:
            raise Violation("I1", f"member {signer} proposed what is no block")
        return Statement(PROPOSE, message.view, block.height, block.link)
    if isinstance(message, ViewChange) and message.signer == signer:
        return Statement(VIEW_CHANGE, message.view, 0, certificate_digest(message.certificate))
    if isinstance(message, NewView) and ids[message.view % len(ids)] == signer:
        return Statement(NEW_VIEW, message.view, 0, changes_digest(message.changes))
    return None
