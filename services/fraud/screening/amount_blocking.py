"""Blocks the amounts of stopped payments, and lifts the block to release or return an incoming one.

Each step follows from the hits and from what the books have indexed (`cases.payment_enforcement`).
A payment's state changes only after the ledger has done its part, so any step can be repeated.
"""

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from sqlalchemy import Connection, case, select, update

from tallystick.common.bounded_cache import BoundedCache
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Restrict
from tallystick.services.compliance.cases.payment_enforcement import (
    UNFUNDED,
    Enforcement,
    has_unique_uetr,
    read_enforcements,
    was_released_manually,
)
from tallystick.services.compliance.cases.unlisted_hits import NO_MESSAGE, derive_hit_id
from tallystick.services.compliance.restores.reopening import read_restored_ms
from tallystick.services.compliance.screening.lists import read_current_digest
from tallystick.services.compliance.screening.requests import delete_requests, inbound_message_key
from tallystick.services.compliance.screening.stopped_payments import (
    PaymentState,
    StoppedPayment,
    load_payment_hit_states,
    load_stopped_payments,
    update_payment,
)
from tallystick.services.database.queries.name_lookup import lookup_account_bank
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.store.access_log import lock_access_log_head
from tallystick.services.database.tables.screening import REQUESTS, STOPPED
from tallystick.services.fraud.screening.plain_freezes import SubmitRestrictions, submit_blocks
from tallystick.services.fraud.screening.screener import Screener
from tallystick.services.sql.changes import Topic, announce, change_rows

BATCH_SIZE: Final = 50
RECHECK_MS: Final = 1_000
"""Shortest delay before a payment that waits for the ledger is checked again."""
RECHECK_MS_MAX: Final = 30_000
"""Longest such delay. It also applies after the ledger has rejected a step."""
ANSWERED_MAX: Final = 10_000
"""Number of settled blocks that are remembered. The release of any other waits for its deadline."""
_FORBIDDEN: Final = RejectReason.NOT_PERMITTED.code


class _Step(NamedTuple):
    """What to do next for one payment. By default, it waits for an officer's decision."""

    state: PaymentState | None = None
    blocks: bool | None = None
    """True to block the amount, and False to lift the block."""
    rechecks: bool = False
    refusal: str | None = None
    is_manual: bool = False
    lacks_order: bool | None = None
    needs_no_block: bool = False
    """Whether it must wait while a delayed block could still stop the money again."""


class AmountBlocking:
    """Advances one bank's stopped payments."""

    def __init__(
        self,
        screener: Screener,
        build_restriction: Callable[[StoppedPayment, bool], Restrict],
        submit: SubmitRestrictions,
        clock_ms: Callable[[], int],
    ) -> None:
        """`build_restriction` returns what blocks a payment's amount or, with False, lifts that."""
        self._books, self._signatures = screener.books, screener.signatures
        self._vault = screener.vault
        self._build_restriction = build_restriction
        self._submit = submit
        self._clock_ms = clock_ms
        self._has_retried_credits = False
        self._answered_until_ms = BoundedCache[bytes, int](limit=ANSWERED_MAX)
        """By digest, the `sent_until_ms` up to which every block that was sent has an outcome."""

    async def retry_forgotten_credits(self, attester: bytes) -> None:
        """Once per process, retry the stored credits whose block was refused below level 10."""
        if self._has_retried_credits:
            return
        if (bank := await self._books.run_query(lookup_account_bank, attester)) is not None:
            refused = update(STOPPED).filter_by(bank=bank, state="held", refusal=_FORBIDDEN)
            await self._books.database.write_durably(
                change_rows, Topic.RECORDS, refused.values(refusal="", due_ms=0)
            )
            self._has_retried_credits = True

    async def advance_payments(self, bank: int) -> bool:
        """Do the next step for a batch of payments, and return whether more are due."""
        plans = await self._books.run_query(self._plan_steps, bank)
        if not plans:
            return False
        drafts = {
            enforcement.payment: self._build_restriction(
                enforcement.payment._replace(is_manual=step.is_manual), step.blocks
            )
            for enforcement, step in plans
            if step.blocks is not None
        }
        database = self._books.database
        if drafts := await database.write_durably(self._store_steps, bank, plans, drafts):
            freezable = {item.payment.account for item, _ in plans if _may_freeze_instead(item)}
            reasons = await submit_blocks(self._submit, list(drafts.values()), freezable)
            await database.write_durably(self._store_outcomes, drafts, reasons)
            for (payment, draft), reason in zip(drafts.items(), reasons, strict=True):
                if draft.add and reason is None and self._is_answered(payment):
                    self._answered_until_ms.put(payment.digest, draft.valid_until_ms)
        return len(plans) == BATCH_SIZE

    def _is_answered(self, payment: StoppedPayment) -> bool:
        return payment.sent_until_ms in (0, self._answered_until_ms.get(payment.digest))

    def _may_block_appear(self, snapshot: ReadSnapshot, enforcement: Enforcement) -> bool:
        """Return whether a block that was sent can still be ordered, or is not indexed yet."""
        if snapshot.as_of.time_ms > enforcement.payment.sent_until_ms:
            return False
        is_indexed = enforcement.placed_minor >= enforcement.payment.amount_minor
        return not (is_indexed and self._is_answered(enforcement.payment))

    def _awaits_indexing(self, snapshot: ReadSnapshot, enforcement: Enforcement) -> bool:
        """Return whether a block has settled, and the books do not show it yet."""
        payment = enforcement.payment
        is_recent = snapshot.as_of.time_ms < payment.sent_until_ms
        return is_recent and self._is_answered(payment) and not enforcement.placed_minor

    def _plan_steps(self, snapshot: ReadSnapshot, bank: int) -> list[tuple[Enforcement, _Step]]:
        waits = snapshot.tables.waits.c
        is_pending = select(waits.digest).where(
            waits.digest == STOPPED.c.digest, waits.ended.is_(None)
        )
        now_ms = self._clock_ms()
        is_due = STOPPED.c.due_ms <= now_ms, STOPPED.c.bank == bank, ~is_pending.exists()
        plans = []
        payments = load_stopped_payments(snapshot.connection, *is_due, limit=BATCH_SIZE)
        for enforcement in read_enforcements(replace(snapshot, vault=self._vault), payments):
            payment = enforcement.payment
            plan = _plan_incoming if payment.is_incoming else _plan_outgoing
            is_signed = self._signatures.is_payment_signed(snapshot.connection, enforcement)
            step = plan(snapshot, enforcement) if is_signed else _Step(rechecks=True)
            if step.needs_no_block and self._may_block_appear(snapshot, enforcement):
                step = _Step(rechecks=True, is_manual=step.is_manual)
            elif step.blocks and self._awaits_indexing(snapshot, enforcement):
                step = _Step(rechecks=True)
            plans.append((enforcement, step))
        return plans

    def _store_steps(
        self,
        connection: Connection,
        bank: int,
        plans: Sequence[tuple[Enforcement, _Step]],
        drafts: dict[StoppedPayment, Restrict],
    ) -> dict[StoppedPayment, Restrict]:
        """Store each step that no decision, hit or instance has overtaken, and return its draft."""
        valid_drafts = {}
        lock_access_log_head(connection, bank)
        now_ms = self._clock_ms()
        for enforcement, step in plans:
            payment = enforcement.payment
            draft = drafts.get(payment)
            if load_payment_hit_states(connection, payment) != enforcement.hits:
                continue
            sent_query = select(STOPPED.c.sent_until_ms).filter_by(digest=payment.digest)
            if connection.scalar(sent_query) != payment.sent_until_ms:
                continue
            age_ms = now_ms - payment.stopped_ms
            delay_ms = RECHECK_MS if draft else min(RECHECK_MS_MAX, max(RECHECK_MS, age_ms // 20))
            is_updated = update_payment(
                connection,
                payment,
                state=step.state or payment.state,
                is_manual=step.is_manual or payment.is_manual,
                lacks_order=payment.lacks_order if step.lacks_order is None else step.lacks_order,
                due_ms=now_ms + delay_ms if draft or step.rechecks else None,
                refusal=payment.refusal if step.refusal is None else step.refusal,
                sent_until_ms=draft.valid_until_ms
                if draft and draft.add
                else payment.sent_until_ms,
            )
            if is_updated and draft:
                valid_drafts[payment] = draft
            key = inbound_message_key(payment.payer, payment.payment)
            if is_updated and step.state == "released":  # `incoming_payments` then marks it clear
                connection.execute(update(REQUESTS).filter_by(key=key).values(is_screened=False))
                announce(connection, Topic.REQUESTS)
                announce(connection, Topic.SCREENED)
            elif is_updated and step.state == "returned":
                delete_requests(connection, [key])
        return valid_drafts

    def _store_outcomes(
        self,
        connection: Connection,
        drafts: dict[StoppedPayment, Restrict],
        reasons: Sequence[RejectReason | None],
    ) -> None:
        for payment, reason in zip(drafts, reasons, strict=True):
            if reason is None or reason is RejectReason.NO_RESTRICTION:
                update_payment(connection, payment, refusal="")
                continue
            is_unfunded = reason is RejectReason.INSUFFICIENT_FUNDS
            # Only an earlier block can still be ordered, unless another instance has sent one.
            stored_ms = STOPPED.c.sent_until_ms
            is_latest = stored_ms == drafts[payment].valid_until_ms
            update_payment(
                connection,
                payment,
                refusal=reason.code,
                due_ms=self._clock_ms() + (RECHECK_MS if is_unfunded else RECHECK_MS_MAX),
                sent_until_ms=case((is_latest, payment.sent_until_ms), else_=stored_ms),
            )


def _may_freeze_instead(enforcement: Enforcement) -> bool:
    """Return whether a refused block would leave suspect money with a customer."""
    if enforcement.is_withdrawal:  # the hit itself holds it, and a freeze would stop every bank's
        return False
    return enforcement.lacks_block and not enforcement.is_pooled


def _plan_outgoing(snapshot: ReadSnapshot, enforcement: Enforcement) -> _Step:
    payment = enforcement.payment
    if enforcement.outcome == "unordered":
        # A payment can be ordered long after it was attested.
        deadline_ms = payment.stopped_ms + 2 * snapshot.genesis.parameters.max_validity_ms
        return _Step("ended") if snapshot.as_of.time_ms > deadline_ms else _Step(rechecks=True)
    if not enforcement.lacks_block:
        return _Step("ended", refusal="")
    return _plan_block(enforcement) if enforcement.was_pending else _Step()


def _plan_block(enforcement: Enforcement) -> _Step:
    payment = enforcement.payment
    if payment.is_waived or payment.refusal == _FORBIDDEN or enforcement.is_redeemed:
        return _Step()
    if enforcement.is_unfunded_debit:
        return _Step(refusal=UNFUNDED)
    if enforcement.placed_minor and (enforcement.seized_minor or not enforcement.lacks_block):
        return _Step()
    # A reviewer's smaller block is raised, or else answered with a freeze. On a bank's own account,
    # a block needs free funds. It is tried once anyway, which saves adding up all other blocks.
    missing_minor = payment.amount_minor - enforcement.blocked_minor
    may_wait = payment.refusal == UNFUNDED and enforcement.is_pooled
    if may_wait and enforcement.free_minor < missing_minor:
        return _Step(rechecks=True, refusal=UNFUNDED)
    return _Step(blocks=True)


def _plan_incoming(snapshot: ReadSnapshot, enforcement: Enforcement) -> _Step:
    payment, state = enforcement.payment, enforcement.payment.state
    if state in ("released", "returned"):
        return _Step(state)  # an undelivered message is screened again after each decision
    restored_ms = read_restored_ms(snapshot.connection)
    since_ms = snapshot.as_of.time_ms - snapshot.genesis.parameters.max_validity_ms
    # A return that officers did not order lifts no block, unless a restore may have lost the order.
    has_return = enforcement.outcome in ("settled", "pending") and (
        not enforcement.blocked_minor
        or (restored_ms > min(since_ms, payment.stopped_ms) and has_unique_uetr(snapshot, payment))
    )
    if has_return or state != "held":
        return _plan_return(enforcement)
    if enforcement.lacks_block:
        return _plan_block(enforcement)
    if enforcement.is_redeemed and not enforcement.is_cleared:
        return _plan_lift(enforcement, _Step(refusal=""))
    if not enforcement.is_cleared:
        # A redemption that was signed before the hit can still follow the block.
        may_be_redeemed = enforcement.is_withdrawal and enforcement.blocked_minor > 0
        # A return that a restore has voided can reach the ledger until its deadline.
        return _Step(refusal="", rechecks=may_be_redeemed or restored_ms > since_ms)
    return _Step() if enforcement.seized_minor else _plan_release(snapshot, enforcement)


def _plan_release(snapshot: ReadSnapshot, enforcement: Enforcement) -> _Step:
    payment = enforcement.payment
    if enforcement.has_message and not _is_screened(snapshot.connection, payment):
        return _Step(rechecks=True)
    is_unapplied = derive_hit_id(NO_MESSAGE, payment.digest) in enforcement.hits
    is_manual = is_unapplied and not (enforcement.has_message or enforcement.is_delivered)
    if is_manual and (step := _plan_block(enforcement)).blocks and not payment.refusal:
        return step  # only its lift can record the release on the ledger
    is_manual = is_manual or bool(payment.is_manual) or was_released_manually(snapshot, payment)
    step = _plan_lift(enforcement, _Step("released", refusal=""))
    return step._replace(is_manual=is_manual)


def _plan_return(enforcement: Enforcement) -> _Step:
    """Pay a return from other funds, because it can fail."""
    state, due = (
        enforcement.payment.state,
        _Step("return_due", rechecks=True, refusal="", lacks_order=False),
    )
    lacks_order = state == "held" or (
        state == "return_sent" and bool(enforcement.payment.lacks_order)
    )
    if enforcement.outcome == "settled":
        return _plan_lift(enforcement, _Step("returned", refusal=""))
    if enforcement.outcome == "pending":
        return _Step("return_sent", rechecks=True, lacks_order=lacks_order)
    if lacks_order:  # it has failed, and nobody will send it again
        return _Step("held", rechecks=True, lacks_order=False)
    if state != "returning":
        return _Step(rechecks=True)
    if enforcement.find_return_error():
        return _Step("held", rechecks=True)
    if not enforcement.blocked_minor:
        return _plan_lift(enforcement, due)
    return due if enforcement.free_minor >= enforcement.blocked_minor else _Step(rechecks=True)


def _plan_lift(enforcement: Enforcement, next_step: _Step) -> _Step:
    """Return `next_step` once the amount is not blocked, and no block can still be ordered."""
    if enforcement.blocked_minor:
        return _Step(blocks=False)
    return next_step._replace(needs_no_block=True)


def _is_screened(connection: Connection, payment: StoppedPayment) -> bool:
    """Return whether a payment's message was screened against the current lists."""
    key = inbound_message_key(payment.payer, payment.payment)
    digest = connection.scalar(select(REQUESTS.c.lists).filter_by(key=key, is_screened=True))
    return digest is not None and digest == read_current_digest(connection, payment.bank)
