"""Blocks the amounts of stopped payments and lifts those blocks, with the attester's key.

It runs in the fraud service. Each step follows from `decisions`, so any step can be repeated.
"""

from collections.abc import Awaitable, Callable, Container, Sequence
from dataclasses import replace
from functools import lru_cache
from typing import Any, Final, TypeAlias

from sqlalchemy import Connection, Select, Table, bindparam, select, update

from tallystick.contracts.aml.restriction_changes import OVERFLOW_REFERENCE
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Restrict, Seize
from tallystick.network.wire.transactions.codec import NUMBER_BY_KIND
from tallystick.services.compliance.screening.requests import delete_requests
from tallystick.services.compliance.stops import store
from tallystick.services.compliance.stops.decisions import Phase, Step, Transfer, Verdict
from tallystick.services.compliance.stops.facts import FORBIDDEN, Stop, StopReader
from tallystick.services.compliance.stops.signatures import Signatures
from tallystick.services.compliance.stops.views import ALERT_PHASES
from tallystick.services.database.read_snapshot import Books, ReadSnapshot
from tallystick.services.database.store.access_log import lock_access_log_head
from tallystick.services.database.tables.screening import REQUESTS, STOPPED
from tallystick.services.personal_data.vault import Vault
from tallystick.services.sql.changes import Topic, announce, change_rows

BATCH_SIZE: Final = 50
RECHECK_MS: Final = 1_000
"""Shortest delay before a payment that waits for the ledger or the gateway is checked again."""
RECHECK_MS_MAX: Final = 30_000
"""Longest such delay. It also applies after a step, whose effect wakes the payment earlier."""

Submit: TypeAlias = Callable[
    [Sequence[Restrict], Container[bytes]], Awaitable[list[RejectReason | None]]
]
"""Sends blocks and lifts, and returns each one's rejection reason, or None if it has settled. The
given accounts are frozen if their block is obstructed. Raises if an outcome is unknown.
"""
_Sent: TypeAlias = list[tuple[Stop, Restrict]]


class StopWorker:
    """Advances one bank's stopped payments."""

    def __init__(
        self,
        books: Books,
        vault: Vault,
        signatures: Signatures,
        build_restriction: Callable[[Stop], Restrict],
        submit: Submit,
        clock_ms: Callable[[], int],
    ) -> None:
        """`build_restriction` returns the transaction for a payment whose step is BLOCK or LIFT."""
        self._books, self._vault, self._signatures = books, vault, signatures
        self._build_restriction = build_restriction
        self._submit = submit
        self._clock_ms = clock_ms
        self._position: int | None = None
        """The ledger position up to which changed blocks have woken their payments."""

    async def wake_changed_payments(self) -> None:
        """Wake the payments whose blocks have changed, and at the start every unfinished one."""
        database = self._books.database
        digests, position = await self._books.run_query(self._find_changed_blocks)
        if self._position is None or OVERFLOW_REFERENCE in digests:
            await database.write_durably(_wake_unfinished_payments, self._clock_ms())
        if digests:
            await database.write_durably(store.wake_payments, digests)
        self._position = position

    def _find_changed_blocks(self, snapshot: ReadSnapshot) -> tuple[set[bytes], int]:
        if self._position is None or snapshot.last_position <= self._position:
            return set(), snapshot.last_position
        query = _select_changed_blocks(snapshot.tables.controls.restrictions)
        span = {"first": self._position + 1, "last": snapshot.last_position}
        return set(snapshot.connection.scalars(query, span)), snapshot.last_position

    async def advance_payments(self, bank: int) -> bool:
        """Do the next step for a batch of payments, and return whether more are due."""
        stops, is_after_restore = await self._books.run_query(self._read_due_stops, bank)
        write = self._books.database.write_durably
        if stops and (sent := await write(self._store_steps, stops, is_after_restore)):
            freezable = {stop.payment.account for stop, _ in sent if _may_freeze_instead(stop)}
            reasons = await self._submit([draft for _, draft in sent], freezable)
            await write(self._store_outcomes, sent, reasons)
        return len(stops) == BATCH_SIZE

    def _read_due_stops(self, snapshot: ReadSnapshot, bank: int) -> tuple[list[Stop], bool]:
        """Also return whether a return that a restore has lost can still reach the ledger."""
        waits, now_ms = snapshot.tables.waits, self._clock_ms()
        payments = store.load_due_payments(snapshot.connection, waits, bank, now_ms, BATCH_SIZE)
        if not payments:
            return [], False
        reader = StopReader(replace(snapshot, vault=self._vault), bank, self._signatures)
        until_ms = reader.restored_ms + snapshot.genesis.parameters.max_validity_ms
        return list(map(reader.read, payments)), snapshot.as_of.time_ms < until_ms

    def _store_steps(
        self, connection: Connection, stops: Sequence[Stop], is_after_restore: bool
    ) -> _Sent:
        """Record each step that no decision, hit or instance has overtaken. Return what to send."""
        lock_access_log_head(connection, stops[0].payment.bank)
        sent, now_ms = [], self._clock_ms()
        for stop in stops:
            payment, facts, step = stop.payment, stop.facts, stop.step
            draft = self._build_restriction(stop) if step in (Step.BLOCK, Step.LIFT) else None
            values = _plan_update(stop, draft, now_ms)
            if is_after_restore and stop.phase is Phase.HELD and facts.is_returnable:
                values["due_ms"] = now_ms + RECHECK_MS_MAX
            if not store.update_payment(connection, payment, **values):
                continue
            if draft is not None:
                stored = payment._replace(revision=payment.revision + 1)
                sent.append((stop._replace(payment=stored), draft))
            if stop.has_message:
                _update_request(connection, stop)
        return sent

    def _store_outcomes(
        self, connection: Connection, sent: _Sent, reasons: Sequence[RejectReason | None]
    ) -> None:
        for (stop, draft), reason in zip(sent, reasons, strict=True):
            is_refused = reason is not None and reason is not RejectReason.NO_RESTRICTION
            refusal = reason.code if reason is not None and is_refused else ""
            delay_ms = RECHECK_MS if reason is RejectReason.INSUFFICIENT_FUNDS else RECHECK_MS_MAX
            is_new_fact = is_refused and refusal != stop.payment.refusal
            due_ms = self._clock_ms() + (0 if is_new_fact else delay_ms)
            store.update_payment(connection, stop.payment, refusal=refusal, due_ms=due_ms)
            if is_refused and draft.add:  # unless another instance has sent a block since
                is_latest = STOPPED.c.sent_until_ms == draft.valid_until_ms
                is_payment = STOPPED.c.digest == stop.payment.digest
                sent_blocks = STOPPED.c.sent_blocks - 1
                store.update_payments(connection, is_payment, is_latest, sent_blocks=sent_blocks)


@lru_cache(maxsize=2)
def _select_changed_blocks(restrictions: Table) -> Select[Any]:
    blocks = restrictions.c
    is_stopped = select(STOPPED.c.digest).filter_by(digest=blocks.reference).exists()
    is_by_reviewer = blocks.kind.in_((NUMBER_BY_KIND[Restrict], NUMBER_BY_KIND[Seize]))
    return select(blocks.reference).where(
        blocks.position.between(bindparam("first"), bindparam("last")),
        is_stopped | ((blocks.reference == OVERFLOW_REFERENCE) & is_by_reviewer),
    )


def _plan_update(stop: Stop, draft: Restrict | None, now_ms: int) -> dict[str, object]:
    """Return the new values of a payment's row."""
    payment, facts, phase = stop.payment, stop.facts, stop.phase
    delay_ms = min(RECHECK_MS_MAX, max(RECHECK_MS, (now_ms - payment.stopped_ms) // 20))
    values: dict[str, object] = {
        "last_phase": _index_phase(stop).value,
        "due_ms": None if stop.step is Step.WAIT else now_ms + (RECHECK_MS if draft else delay_ms),
    }
    if not facts.is_short and phase != payment.last_phase:
        values["refusal"] = ""
    if draft is not None and draft.add:
        earlier = payment.sent_blocks if facts.is_in_doubt else 0
        values["sent_blocks"] = max(earlier, stop.block.attester_blocks) + 1
        values["sent_until_ms"] = draft.valid_until_ms
    if stop.step is Step.RELEASE and (facts.is_manual or not stop.awaits_gateway):
        released_ms = payment.released_ms or now_ms
        values |= {"released_ms": released_ms, "is_manual": facts.is_manual, "due_ms": None}
        values["last_phase"] = Phase.RELEASED.value
    return values


def _index_phase(stop: Stop) -> Phase:
    """Return the `last_phase`. After a waiver, it says only whether the bank still holds money."""
    facts = stop.facts
    if not (facts.is_waived and stop.phase in (*ALERT_PHASES, Phase.LIFTED_BY_REVIEWERS)):
        return stop.phase
    has_left = facts.is_released or facts.is_seized_in_full or facts.transfer is Transfer.SETTLED
    is_held = facts.blocked_minor or (facts.is_incoming and not has_left)
    return Phase.HELD if is_held else Phase.NOTHING_HELD


def _update_request(connection: Connection, stop: Stop) -> None:
    """Have a cleared credit's message screened again, or let the gateway end a returned one's."""
    if stop.phase is Phase.RETURNED:
        delete_requests(connection, [stop.request_key])
    elif stop.facts.verdict is Verdict.UNSCREENED:
        request = update(REQUESTS).filter_by(key=stop.request_key, is_screened=True)
        change_rows(connection, Topic.REQUESTS, request.values(is_screened=False))
    announce(connection, Topic.SCREENED)


def _may_freeze_instead(stop: Stop) -> bool:
    """Return whether a refused block would leave suspect money with a customer."""
    return not stop.facts.is_pooled and stop.phase in (Phase.BLOCKING, Phase.BLOCK_REFUSED)


def _wake_unfinished_payments(connection: Connection, now_ms: int) -> None:
    """The ledger may now permit a block that it refused below level 10."""
    is_forbidden = STOPPED.c.refusal == FORBIDDEN
    store.update_payments(connection, store.IS_UNFINISHED, is_forbidden, refusal="", due_ms=0)
    store.update_payments(
        connection, store.IS_UNFINISHED, STOPPED.c.due_ms.is_(None), due_ms=now_ms
    )
