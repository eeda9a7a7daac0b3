"""Admits transactions that this node's own clients submit.

It limits how many are accepted at a time, and responds without ordering to duplicates and to
transactions that the certified state would reject. The contracts check everything again at
execution. Signatures are verified in `node.core.mempool.admission`, and state checks are in
`node.core.mempool.prechecks`.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from itertools import groupby, repeat
from operator import attrgetter

from tallystick.network.wire import bounds
from tallystick.network.wire.ids import BodyId, ParticipantId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.codec import body_ids
from tallystick.network.wire.transactions.field_checks import recent_unicode_name_fault
from tallystick.node.core.block_time import TimeOfDay
from tallystick.node.core.effect_collector import Step
from tallystick.node.core.effects import Answer
from tallystick.node.core.events import BadBody, BodyVerdict, CheckedBody, Submit
from tallystick.node.core.mempool.availability_acks import accepted
from tallystick.node.core.mempool.durable_batches import Batches
from tallystick.node.core.mempool.pending_upgrades import explain_readiness_error
from tallystick.node.core.mempool.pool import BANK_IS_FULL, ROOM_MIN, PendingTransaction
from tallystick.node.core.mempool.prechecks import (
    bank_of,
    explain_clock_skew,
    is_foreign,
    known_outcome,
    refusal,
)
from tallystick.node.core.mempool.tx_origins import Checks, FromClient


@dataclass(slots=True)
class ClientIntake:
    """Admits transactions from this node's clients into the mempool, and responds to their
    submissions.

    Responses are sent through `Batches.submissions`.
    """

    batches: Batches
    checks: Checks
    clock: TimeOfDay
    is_awaited: Callable[[BodyId], bool]
    """Returns whether a block that validators may already be locked on needs this transaction in
    order to proceed.
    """
    _checking: int = 0
    """Number of transactions whose signatures are being verified."""
    _checking_of: dict[ParticipantId, int] = field(default_factory=dict)
    """The same count, per bank."""

    @property
    def room(self) -> int:
        """Number of additional transactions that this node can accept now."""
        pool = self.batches.pool
        return max(0, pool.room_of(pool.own) - self._checking)

    @property
    def has_room(self) -> bool:
        """False if the mempool is too full for a large request to be worth parsing."""
        return self.room >= ROOM_MIN

    def on_submit(self, submits: Sequence[Submit], now_ms: int, step: Step) -> None:
        """Request verification of the new transactions of submissions, in order. Those that exceed
        a limit are refused before any signature is verified.
        """
        for participant, group in groupby(submits, attrgetter("participant")):
            self._admit(list(group), participant, now_ms, step)

    def _admit(
        self, submits: list[Submit], participant: ParticipantId | None, now_ms: int, step: Step
    ) -> None:
        """Request one verification for submissions from clients of the same bank."""
        pool, submissions = self.batches.pool, self.batches.submissions
        raws = [raw for submit in submits for raw in submit.bodies]
        ids = body_ids(raws)
        places: list[tuple[int, int]] = []
        for submit in submits:
            first, count = len(places), len(submit.bodies)
            submissions.begin(submit.token, submit.wait, ids[first : first + count])
            places += zip(repeat(submit.token), range(count), strict=False)
        room = bank_room = self.room
        if participant is not None:
            checking = self._checking_of.get(participant, 0)
            bank_room = max(0, pool.room_of_bank(participant) - checking)
        fresh: list[int] = []
        here = pool.waiting(ids)
        for at, (raw, body_id) in enumerate(zip(raws, ids, strict=True)):
            if len(raw) > bounds.TRANSACTION_BYTES_MAX:
                self._refuse(*places[at], body_id, RejectReason.OVERSIZED)
            elif body_id in here and self._may_wait_for(body_id, participant):
                submissions.wait_for(body_id, *places[at])
                self._tell_progress(body_id, *places[at], now_ms)
            elif len(fresh) >= room:
                self._refuse(*places[at], body_id, RejectReason.OVERLOADED)
            elif len(fresh) >= bank_room:
                self._refuse(*places[at], body_id, RejectReason.QUOTA_SPENT, BANK_IS_FULL)
            else:
                fresh.append(at)
        if fresh:
            origin = FromClient(tuple([places[at] for at in fresh]), participant)
            self._count_checks(participant, len(fresh))
            bodies, names = [raws[at] for at in fresh], [ids[at] for at in fresh]
            step.check(self.checks.begin(origin), tuple(bodies), tuple(names))

    def on_checked(
        self, origin: FromClient, verdicts: tuple[BodyVerdict, ...], now_ms: int, step: Step
    ) -> None:
        """Handle verification results: respond to the transactions whose status is already known,
        and add the rest to the mempool.
        """
        batches, ids = self.batches, self.batches.ledger.state.ids
        self._count_checks(origin.participant, -len(verdicts))
        keys = {verdict.key for verdict in verdicts if isinstance(verdict, CheckedBody)}
        ids.watch(keys)
        self._take_in(origin, verdicts, now_ms)
        ids.unwatch([key for key in keys if not batches.pool.waits(key)])
        # If no other verification is in progress, nothing will join this batch soon.
        batches.flush(now_ms, step, force=not self._checking)

    def on_gone(self, token: int) -> None:
        """Send a final response, with each transaction's current status, to a client that has
        stopped waiting.
        """
        batches = self.batches
        for body_id in batches.submissions.body_ids_of(token):
            waiting = batches.pool.get(body_id)
            if waiting is not None and waiting.batch in batches.forwarding.out:
                batches.tell_acceptance(waiting.batch, batches.forwarding.out[waiting.batch])
        batches.submissions.gone(token)

    def _take_in(self, origin: FromClient, verdicts: tuple[BodyVerdict, ...], now_ms: int) -> None:
        batches = self.batches
        pool, submissions = batches.pool, batches.submissions
        fresh: dict[BodyId, PendingTransaction] = {}
        filed: dict[int, int] = {}
        """Number of new transactions per bank."""
        batches.ledger.state.accounts.fetch(
            {each.transaction.account for each in verdicts if isinstance(each, CheckedBody)}
        )
        for (token, index), verdict in zip(origin.places, verdicts, strict=True):
            body_id = verdict.body_id
            found = self._answer_or_wait(verdict, origin.participant, now_ms)
            if (
                isinstance(found, PendingTransaction)
                and origin.participant is None  # otherwise capacity was already reserved
                and filed.get(found.bank, 0) >= pool.room_of_bank(found.bank)
            ):
                found = Answer("refused", body_id, RejectReason.QUOTA_SPENT, BANK_IS_FULL)
            if isinstance(found, Answer):
                submissions.answer(token, index, found)
                continue
            submissions.wait_for(body_id, token, index)
            if body_id in pool:
                self._tell_progress(body_id, token, index, now_ms)
            elif body_id not in fresh:
                fresh[body_id] = found
                filed[found.bank] = filed.get(found.bank, 0) + 1
        batches.add(fresh.values())
        raws = {body_id: each.body.raw for body_id, each in fresh.items()}
        wanted = submissions.accept_waiters > 0 and any(
            submissions.waits_for_acceptance(token) for token, _ in origin.places
        )
        batches.forwarding.add(raws, now_ms, wanted)
        batches.forwarding.alone += pool.apart.keys() & raws.keys()

    def _answer_or_wait(
        self, verdict: BodyVerdict, participant: ParticipantId | None, now_ms: int
    ) -> Answer | PendingTransaction:
        """Return the response for a transaction if it is already known, or otherwise the mempool
        entry to add.
        """
        body_id, ledger = verdict.body_id, self.batches.ledger
        if isinstance(verdict, BadBody):
            return Answer("refused", body_id, verdict.reason, verdict.detail)
        if is_foreign(ledger, verdict.transaction.account, participant):
            # Check this first: the client must not learn the outcome of another bank's payment.
            return Answer("refused", body_id, RejectReason.FOREIGN_ACCOUNT)
        known = known_outcome(ledger, verdict)
        if known is not None:
            return known
        if (fault := recent_unicode_name_fault(verdict.transaction)) is not None:
            return Answer("refused", body_id, RejectReason.BAD_FIELD, fault)
        if verdict.body_id not in self.batches.pool and self.is_awaited(verdict.body_id):
            # Its deadline was valid when the block was built, and a block is validated against its
            # own timestamp. Only the transaction's bytes are missing.
            return PendingTransaction(verdict, bank_of(ledger, verdict), self.batches.pool.own, b"")
        reason, bank = refusal(ledger, verdict, self.clock, now_ms)
        if reason is not None:
            detail = explain_clock_skew(ledger, reason, self.clock, now_ms)
            if reason is RejectReason.TOO_FEW_READY:
                detail = explain_readiness_error(ledger, verdict.transaction)
            return Answer("refused", body_id, reason, detail)
        return PendingTransaction(verdict, bank, self.batches.pool.own, b"")

    def _tell_progress(self, body_id: BodyId, token: int, index: int, now_ms: int) -> None:
        """Respond to a resubmitted pending transaction with its current status.

        It is `received` once it has a row, because responses are sent only after all earlier
        writes. It is `accepted` if f+1 validators store our batch. A transaction that came from
        another validator or was restored from disk is not in one of our batches, so it is forwarded
        in a new batch if this client waits for `accepted`.
        """
        batches = self.batches
        submissions, forwarding = batches.submissions, batches.forwarding
        waiting = batches.pool.get(body_id)
        if waiting is None or not waiting.batch:
            return
        batch = forwarding.out.get(waiting.batch)
        if batch is not None and batches.holding.enough(waiting.batch, batch):
            submissions.answer(token, index, accepted(body_id, waiting.batch, batch))
            return
        submissions.answer(token, index, Answer("received", body_id))
        if not submissions.waits_for_acceptance(token):
            return
        if body_id in forwarding.outgoing:
            forwarding.wanted = True
        elif batch is None or not batch.asked:
            forwarding.add({body_id: waiting.body.raw}, now_ms, wanted=True)

    def _may_wait_for(self, body_id: BodyId, participant: ParticipantId | None) -> bool:
        """Return whether the transaction is pending and belongs to the client's bank."""
        waiting = self.batches.pool.get(body_id)
        return waiting is not None and not is_foreign(
            self.batches.ledger, waiting.body.transaction.account, participant
        )

    def _count_checks(self, participant: ParticipantId | None, count: int) -> None:
        self._checking += count
        if participant is not None:
            self._checking_of[participant] = self._checking_of.get(participant, 0) + count

    def _refuse(
        self, token: int, index: int, body_id: BodyId, reason: RejectReason, detail: str = ""
    ) -> None:
        answer = Answer("refused", body_id, reason, detail)
        self.batches.submissions.answer(token, index, answer)
