"""Applies the decisions on one bank's hits to the ledger, with the key of the bank's attester.

Each round compares the hits with the bank's pending payments and sends what is missing. Every
transaction can be repeated safely, so after a restart or an unknown outcome it is sent again.
`compliance.stops.worker` takes over when a payment has ended or has been received.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Container, Sequence
from functools import lru_cache
from secrets import token_bytes
from typing import Any, Final, NamedTuple, TypeAlias

from msgspec.structs import replace
from sqlalchemy import Connection, Select, Table, bindparam, exists, func, select

from tallystick.common.clock import unix_ms
from tallystick.common.errors import OperationalError
from tallystick.network.proofs.governance_records import ATTESTER
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import AccountId, PaymentId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Attest, Restrict, Subject
from tallystick.network.wire.transactions.controls import PauseAction, RestrictionFlag
from tallystick.services.compliance.cases import freezes
from tallystick.services.compliance.cases.customer_freezes import find_frozen_payments
from tallystick.services.compliance.cases.pending_payments import (
    BankPayment,
    find_pending_hits,
    list_pending_payments,
    load_pending_payments,
)
from tallystick.services.compliance.restrictions import find_customer
from tallystick.services.compliance.screening.freeze_scope import list_covered_ledger_accounts
from tallystick.services.compliance.screening.hits import Hit, HitState
from tallystick.services.compliance.screening.lists import list_versions
from tallystick.services.compliance.screening.requests import (
    extend_request_expiry,
    outgoing_request_key,
)
from tallystick.services.compliance.stops.blocks import MANUAL_RELEASE
from tallystick.services.compliance.stops.decisions import Phase, Step
from tallystick.services.compliance.stops.facts import CONTROL_VALID_MS, Stop
from tallystick.services.compliance.stops.worker import StopWorker
from tallystick.services.database.queries.name_lookup import load_parties_by_account
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.tables.screening import STOPPED
from tallystick.services.database.visibility import Viewer
from tallystick.services.fraud.screening.hit_alerts import record_findings
from tallystick.services.fraud.screening.loaded_lists import LoadedLists
from tallystick.services.fraud.screening.pending_checks import (
    build_action_id,
    check_pending_payments,
    link_pending_hits,
)
from tallystick.services.fraud.screening.pending_sweep import (
    HitSearch,
    PendingSweep,
    search_pending_hits,
)
from tallystick.services.fraud.screening.plain_freezes import submit_blocks, submit_freezes
from tallystick.services.fraud.screening.screener import Screener
from tallystick.services.sql.batches import batched
from tallystick.services.sql.changes import FALLBACK_S, Topic
from tallystick.wallet.core.tx_builder import Terms, build_envelope

Control: TypeAlias = Attest | Restrict
Submit: TypeAlias = Callable[[Sequence[Control]], Awaitable[list[RejectReason | None]]]
"""Signs and sends transactions, and returns each one's rejection reason, or None if it settled.
Raises `OperationalError` if an outcome is unknown.
"""

ACTIVITY: Final = "applying hits to the ledger"
BATCH_SIZE: Final = 50
"""Number of payments that are rescreened, or paused, in one step."""
POLL_S: Final = 0.5
"""Interval between two rounds while a payment is pending or is due within `FALLBACK_S`."""
RETRY_DELAY_S: Final = 3.0


class _Freeze(NamedTuple):
    hit: Hit
    holders: list[tuple[AccountId, bool]]
    """Each account, and whether it is linked to a customer."""
    covered: set[bytes]
    ledger_ms: int


class HitEnforcement:
    """Rescreens, pauses, resumes and ends a bank's pending payments, and freezes its customers."""

    def __init__(
        self,
        screener: Screener,
        account: AccountId,
        submit: Submit,
        clock_ms: Callable[[], int] = unix_ms,
    ) -> None:
        self._screener = screener
        self._books = screener.books
        self._vault = screener.vault
        self._account = account
        self._submit = submit
        self._clock_ms = clock_ms
        self._terms = Terms.of(screener.books.genesis)
        self._stops = StopWorker(
            self._books,
            self._vault,
            screener.signatures,
            self._build_block,
            self._submit_blocks,
            clock_ms,
        )
        self._applied: dict[bytes, PauseAction] = {}
        """The latest action that is known to be on the ledger, by payment digest."""
        self._lists: LoadedLists | None = None
        self._screened_position = -1
        """The position up to which pending payments were screened against `_lists`."""
        self._unnamed: dict[bytes, bool] = {}
        """The payments that lack names, by digest, each with whether it is paused for that."""
        self._search: HitSearch | None = None
        self._sweep: PendingSweep | None = None
        self._has_work = False

    async def run(self) -> None:
        """Work until cancelled."""
        changes = self._books.database.watch(Topic.CONTROLS, Topic.RECORDS)
        while True:
            try:
                has_more = await self.run_round()
                self._screener.set_error(ACTIVITY, "")
                if not has_more:
                    await changes.wait(POLL_S if self._has_work else FALLBACK_S, POLL_S)
            except (OperationalError, Refused) as error:
                self._screener.set_error(ACTIVITY, str(error))
                await asyncio.sleep(RETRY_DELAY_S)

    async def run_round(self) -> bool:
        """Do one step of each task, and return whether more work is waiting."""
        await self._stops.wake_changed_payments()
        horizon_ms = self._clock_ms() + int(1_000 * FALLBACK_S)
        self._has_work = await self._books.run_query(_has_enforcement_work, horizon_ms)
        if not self._has_work:
            self._applied.clear()
            self._sweep = self._search = None
            return False
        if (bank := await self._books.run_query(self._find_bank)) is None:
            return False
        has_more = False
        errors: list[Exception] = []
        for task in (
            self._rescreen_payments,
            self._enforce_payment_hits,
            self._stops.advance_payments,
            self._update_freezes,
        ):
            try:
                has_more |= await task(bank)
            except (OperationalError, Refused) as error:  # One failure must not delay the others.
                errors.append(error)
        if errors:
            raise errors[0]
        return has_more

    def _find_bank(self, snapshot: ReadSnapshot) -> int | None:
        """Return the bank whose attester this is, or None if the ledger gives it no such role."""
        party = load_parties_by_account(snapshot, [self._account]).get(self._account)
        if party is None or (bank := party.participant) is None:
            return None
        return bank if freezes.find_role_holder(snapshot, bank, ATTESTER) == self._account else None

    async def _rescreen_payments(self, bank: int) -> bool:
        """Screen each pending payment once against the lists in force."""
        lists = self._screener.lists.get(bank)
        if lists is not self._lists:
            self._lists, self._search = lists, None
            self._screened_position = -1
        if lists is None:
            return False
        payments, position = await self._books.run_query(self._read_unscreened_payments, bank)
        if payments:
            await self._check_payments(bank, payments)
            await self._books.database.write(_keep_requests, payments)
        self._screened_position = position
        return len(payments) == BATCH_SIZE

    def _read_unscreened_payments(
        self, snapshot: ReadSnapshot, bank: int
    ) -> tuple[list[BankPayment], int]:
        """Return the next batch, and where to continue, which passes other banks' payments."""
        payments = list_pending_payments(snapshot, bank, self._screened_position, BATCH_SIZE)
        is_full = len(payments) == BATCH_SIZE
        return payments, payments[-1].position if is_full else snapshot.last_position

    async def _check_payments(self, bank: int, payments: Sequence[BankPayment]) -> set[bytes]:
        """Screen pending payments, record their hits, and return the digests that may resume."""
        if self._lists is None:
            if await self._books.database.read(list_versions, bank):  # they have not been loaded
                return set()
            payments = [payment for payment in payments if payment.digest not in self._unnamed]
            ids = [payment.id for payment in payments]
            frozen_ids = await self._books.run_query(find_frozen_payments, self._vault, bank, ids)
            return {payment.digest for payment in payments if payment.id not in frozen_ids}
        now_ms = self._clock_ms()
        checks, findings = await check_pending_payments(
            self._screener, bank, self._lists, self._account, payments, now_ms
        )
        if findings:
            await self._books.database.write_durably(record_findings, self._vault, findings, now_ms)
        for digest, check in checks.items():
            awaits_names = self._unnamed.pop(digest, False) or check.awaits_names
            if awaits_names or check.lacks_message:
                self._unnamed[digest] = awaits_names
        return {digest for digest, check in checks.items() if check.may_resume}

    async def _choose_actions(
        self, bank: int, page: Collection[bytes], hits: dict[bytes, dict[bytes, HitState]]
    ) -> dict[bytes, PauseAction]:
        """Return the action that each payment needs. Resuming can settle a payment, so it needs a
        new clear result.
        """
        actions = {digest: _choose_pause_action(states.values()) for digest, states in hits.items()}
        cleared = {digest for digest in actions if actions[digest] is PauseAction.RESUME}
        resumable = {item for item in cleared if self._applied.get(item) is not PauseAction.RESUME}
        digests = resumable | ((self._unnamed.keys() & page) - (actions.keys() - cleared))
        actions = {digest: actions[digest] for digest in actions.keys() - resumable}
        for batch in batched(digests):
            payments = await self._books.run_query(load_pending_payments, bank, batch)
            clear_digests = await self._check_payments(bank, payments) if payments else set()
            for digest in set(batch).difference(payment.digest for payment in payments):
                self._unnamed.pop(digest, None)
            for digest in batch:
                if digest in clear_digests and (digest in cleared or self._unnamed.get(digest)):
                    actions[digest] = PauseAction.RESUME
                elif self._unnamed.get(digest):
                    actions[digest] = PauseAction.PAUSE
        return actions

    async def _enforce_payment_hits(self, bank: int) -> bool:
        """Act on the next page of pending payments. Return whether more work is waiting."""
        if self._sweep is None or not self._sweep.remaining:
            self._search = await self._books.run_query(search_pending_hits, bank, self._search)
            digests = dict.fromkeys([*self._search.digests, *self._unnamed])
            self._applied = {key: self._applied[key] for key in self._applied.keys() & digests}
            new_first = sorted(digests, key=lambda digest: digest in self._applied)
            self._sweep = PendingSweep(self._lists, self._screened_position, new_first)
        sweep = self._sweep
        sweep.has_backlog |= await self._enforce_page(bank, sweep, sweep.take_page())
        return sweep.has_backlog or bool(sweep.remaining)

    async def _enforce_page(self, bank: int, sweep: PendingSweep, page: Collection[bytes]) -> bool:
        """Pause, resume or end a batch of a page's payments. Return whether more are due."""
        hits = await self._books.run_query(self._read_pending_hits, bank, page) if page else {}
        actions = await self._choose_actions(bank, page, hits)
        for digest in self._applied.keys() & page:
            if actions.get(digest) is not self._applied[digest]:
                del self._applied[digest]
            elif actions[digest] is PauseAction.RESUME:
                self._unnamed.pop(digest, None)
        due_digests = [digest for digest in actions if digest not in self._applied]
        if all(actions[digest] is PauseAction.RESUME for digest in due_digests):
            sweep.unchecked_pages -= 1
        if sweep.lists is not None and not sweep.remaining and not sweep.unchecked_pages:
            self._screener.activation.mark_checked(bank, sweep.lists, sweep.screened_position)
        if not due_digests:
            return False
        due_digests.sort(key=lambda digest: actions[digest] is PauseAction.RESUME)
        batch = due_digests[:BATCH_SIZE]
        payments = await self._books.run_query(load_pending_payments, bank, batch)
        if not payments:
            return False
        await self._books.database.write_durably(
            link_pending_hits, self._vault, bank, payments, hits, self._clock_ms()
        )
        reasons = await self._submit(
            [
                self._build_pause_attestation(
                    payment, actions[payment.digest], payment.digest in hits
                )
                for payment in payments
            ]
        )
        for payment, reason in zip(payments, reasons, strict=True):
            if reason in (None, RejectReason.NOT_PENDING):
                self._applied[payment.digest] = actions[payment.digest]
        require_accepted(reasons, harmless=(RejectReason.NOT_PENDING,))
        return len(due_digests) > BATCH_SIZE

    def _read_pending_hits(
        self, snapshot: ReadSnapshot, bank: int, page: Collection[bytes]
    ) -> dict[bytes, dict[bytes, HitState]]:
        return {
            digest: self._screener.signatures.verify_states(snapshot.connection, bank, states)
            for digest, states in find_pending_hits(snapshot, bank, page).items()
        }

    async def _update_freezes(self, bank: int) -> bool:
        """Submit all freezes that are due to be placed or lifted, and record the results."""
        reasons: list[RejectReason | None] = []
        due = await self._books.run_query(self._read_due_freezes, bank)
        for hit, holders, covered, ledger_ms in due:
            flags = int(freezes.FREEZE_FLAGS)
            should_freeze = hit.freeze_state == "due"
            set_flags = flags if should_freeze else 0
            clear_flags = 0 if should_freeze else flags
            reference = freezes.freeze_reference(hit.id)
            # An account may have been linked to a customer since it was frozen alone.
            targets = (
                holders
                if should_freeze
                else {*holders, *((holder, False) for holder, _ in holders)}
            )
            drafts = [
                Restrict(
                    *self._build_envelope(),
                    holder=holder,
                    whole_customer=whole_customer,
                    by_authority=False,
                    reference=reference,
                    add=set_flags,
                    lift=clear_flags,
                )
                for holder, whole_customer in targets
            ]
            write = self._books.database.write_durably
            until_ms = max((draft.valid_until_ms for draft in drafts), default=0)
            if (attempt := await write(freezes.begin_freeze, hit, until_ms, ledger_ms)) is None:
                continue
            results = await submit_freezes(self._submit, drafts)
            # The ledger refuses a lift under an occupied reference even if nothing is frozen there.
            is_refused = not should_freeze and RejectReason.NOT_PERMITTED in results
            if is_refused and not await self._books.run_query(freezes.has_freeze, bank, reference):
                results = [item for item in results if item is not RejectReason.NOT_PERMITTED]
            refusals = (
                reason.code
                for reason in results
                if reason is not None and reason is not RejectReason.NO_RESTRICTION
            )
            refusal = next(refusals, None)
            await write(freezes.end_freeze, self._vault, bank, attempt, covered, refusal)
            reasons += results
        require_accepted(reasons, harmless=(RejectReason.NO_RESTRICTION,))
        return False

    def _read_due_freezes(self, snapshot: ReadSnapshot, bank: int) -> list[_Freeze]:
        viewer = Viewer("screening", participant=bank)
        return [
            _Freeze(
                hit,
                [
                    (AccountId(account), find_customer(snapshot, viewer, account) is not None)
                    for account in freezes.list_accounts_to_freeze(snapshot, self._vault, bank, hit)
                ],
                list_covered_ledger_accounts(snapshot.connection, self._vault, bank, hit),
                snapshot.as_of.time_ms,
            )
            for hit in freezes.list_due_freezes(snapshot.connection, self._vault, bank)
            if hit.freeze_state == "due"
            or not self._screener.signatures.find_unsigned_hits(snapshot.connection, bank, [hit.id])
        ]

    def _build_pause_attestation(
        self, payment: BankPayment, action: PauseAction, has_hit: bool
    ) -> Attest:
        basis, payer = payment.digest, ZERO
        if payment.is_instruction:
            basis = payment.id
            payer = payment.payer.rjust(len(ZERO), b"\0")
        draft = Attest(*self._build_envelope(payer), int(Subject.PAUSE), int(action), basis)
        awaits_names = action is PauseAction.PAUSE and not has_hit
        return replace(draft, id=build_action_id(payment.digest, awaits_names))

    def _build_block(self, stop: Stop) -> Restrict:
        """Return what blocks the unseized part of a stopped amount, or lifts that block."""
        payment = stop.payment
        target = AccountId(payment.account), False, False, payment.digest
        flag = int(RestrictionFlag.BLOCK_AMOUNT)
        if stop.step is Step.BLOCK:
            amount_minor = stop.facts.amount_minor - stop.facts.seized_minor
            return Restrict(*self._build_envelope(), *target, flag, 0, payment.asset, amount_minor)
        lift = Restrict(*self._build_envelope(), *target, 0, flag)
        prefix = MANUAL_RELEASE if stop.facts.is_manual and stop.phase is Phase.RELEASING else b""
        return replace(lift, id=PaymentId(prefix + lift.id[len(prefix) :]))

    async def _submit_blocks(
        self, drafts: Sequence[Restrict], freezable: Container[bytes]
    ) -> list[RejectReason | None]:
        return await submit_blocks(self._submit, drafts, freezable)

    def _build_envelope(
        self, payload_root: bytes = ZERO
    ) -> tuple[int, int, AccountId, PaymentId, int, bytes]:
        new_id = PaymentId(token_bytes(32))
        valid_ms = min(CONTROL_VALID_MS, self._terms.max_validity_ms // 2)
        return build_envelope(
            self._terms, self._account, new_id, self._clock_ms(), valid_ms, payload_root
        )


def _has_enforcement_work(snapshot: ReadSnapshot, now_ms: int) -> bool:
    """Return whether any bank has a pending payment, a due freeze or a due stopped payment."""
    query = _build_pending_work_query(snapshot.tables.waits)
    return bool(snapshot.connection.scalar(query, {"now_ms": now_ms}))


def _keep_requests(connection: Connection, payments: Sequence[BankPayment]) -> None:
    for payment in payments:
        key = outgoing_request_key(payment.payer, payment.id)
        extend_request_expiry(connection, key, payment.until_ms)


@lru_cache(maxsize=2)
def _build_pending_work_query(waits: Table) -> Select[Any]:
    # For `EXISTS` with a parameter, PostgreSQL expects an early match, and scans the table.
    next_due_ms = select(func.min(STOPPED.c.due_ms)).scalar_subquery()
    return select(
        exists().where(waits.c.ended.is_(None))
        | exists().where(freezes.IS_DUE)
        | (next_due_ms <= bindparam("now_ms"))
    )


def _choose_pause_action(states: Collection[HitState]) -> PauseAction:
    if "confirmed" in states:
        return PauseAction.END
    return PauseAction.PAUSE if "open" in states else PauseAction.RESUME


def require_accepted(
    reasons: Sequence[RejectReason | None], harmless: Collection[RejectReason]
) -> None:
    """Raise `OperationalError` for the first rejection whose reason is not `harmless`."""
    for reason in reasons:
        if reason is not None and reason not in harmless:
            raise OperationalError(f"the ledger rejected a transaction with {reason.code}")
