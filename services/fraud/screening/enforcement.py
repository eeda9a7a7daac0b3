"""Applies the decisions on one bank's hits to the ledger, with the key of the bank's attester.

Each round compares the hits with the bank's pending payments and sends what is missing. Every
transaction can be repeated safely, so after a restart or an unknown outcome it is sent again.
`amount_blocking` takes over when a payment has ended or has been received.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Sequence
from functools import lru_cache
from secrets import token_bytes
from typing import Any, Final, NamedTuple, TypeAlias

from sqlalchemy import Connection, Select, Table, bindparam, exists, select, update

from tallystick.common.clock import unix_ms
from tallystick.common.errors import OperationalError
from tallystick.network.proofs.governance_records import ATTESTER
from tallystick.network.proofs.pending_records import PendingState
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import AccountId, PaymentId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Attest, Restrict, Subject
from tallystick.network.wire.transactions.controls import PauseAction, RestrictionFlag
from tallystick.services.books.compliance.cases import freezes
from tallystick.services.books.compliance.cases.pending_payments import (
    BankPayment,
    find_pending_hits,
    list_pending_payments,
    load_pending_payments,
)
from tallystick.services.books.compliance.restrictions import find_customer
from tallystick.services.books.compliance.screening.hits import Hit, HitState, load_hits
from tallystick.services.books.compliance.screening.requests import (
    extend_request_expiry,
    outgoing_request_key,
)
from tallystick.services.books.compliance.screening.stopped_payments import StoppedPayment
from tallystick.services.books.compliance.screening.tables import BLOCKED, STOPPED
from tallystick.services.books.database.read_snapshot import ReadSnapshot
from tallystick.services.books.database.visibility import Viewer
from tallystick.services.books.index.projection.controls import (
    find_binding_orders_position,
    find_upgrade_position,
)
from tallystick.services.books.queries.name_lookup import load_parties_by_account
from tallystick.services.db.changes import FALLBACK_S, Topic, change_rows
from tallystick.services.fraud.screening.amount_blocking import AmountBlocking
from tallystick.services.fraud.screening.bank_parties import PaymentToScreen
from tallystick.services.fraud.screening.hit_alerts import Finding, record_findings
from tallystick.services.fraud.screening.loaded_lists import LoadedLists
from tallystick.services.fraud.screening.party_names import read_named_parties
from tallystick.services.fraud.screening.screener import Screener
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
VALID_MS: Final = 60_000
"""The lifetime of a transaction. It is constant, because deadlines order a payment's actions."""


class _Freeze(NamedTuple):
    hit: Hit
    holders: list[tuple[AccountId, bool]]
    """Each account, and whether it is linked to a customer."""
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
        self._blocking = AmountBlocking(screener, self._build_block, submit, clock_ms)
        self._applied: dict[bytes, PauseAction] = {}
        """The latest action that is known to be on the ledger, by payment digest."""
        self._lists: LoadedLists | None = None
        self._screened_position = -1
        """The last pending payment that was screened against `_lists`."""
        self._has_work = False

    async def run(self) -> None:
        """Work until cancelled."""
        changes = self._books.database.watch(Topic.LEDGER, Topic.RECORDS)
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
        horizon_ms = self._clock_ms() + int(1_000 * FALLBACK_S)
        self._has_work = await self._books.run_query(_has_enforcement_work, horizon_ms)
        if not self._has_work:
            self._applied.clear()
            return False
        if (bank := await self._books.run_query(self._find_bank)) is None:
            return False
        has_more = False
        errors: list[Exception] = []
        for task in (
            self._rescreen_payments,
            self._enforce_payment_hits,
            self._blocking.advance_payments,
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
        if find_binding_orders_position(snapshot.connection, snapshot.tables) is None:
            return None
        return bank if freezes.find_role_holder(snapshot, bank, ATTESTER) == self._account else None

    async def _rescreen_payments(self, bank: int) -> bool:
        """Screen each pending payment once against the lists in force."""
        lists = self._screener.lists.get(bank)
        if lists is not self._lists:
            self._lists = lists
            self._screened_position = -1
        if lists is None:
            return False
        payments = await self._books.run_query(
            list_pending_payments, bank, self._screened_position, BATCH_SIZE
        )
        if not payments:
            return False
        findings = await self._find_sanctions_matches(bank, lists, payments)

        def write_findings(connection: Connection) -> None:
            record_findings(connection, self._vault, findings, self._clock_ms())
            for payment in payments:
                extend_request_expiry(
                    connection, outgoing_request_key(payment.payer, payment.id), payment.until_ms
                )

        if findings:
            await self._books.database.write_durably(write_findings)
        else:
            await self._books.database.write(write_findings)
        self._screened_position = payments[-1].position
        return len(payments) == BATCH_SIZE

    async def _find_sanctions_matches(
        self, bank: int, lists: LoadedLists, payments: Sequence[BankPayment]
    ) -> list[Finding]:
        """Return a finding for each party to these payments that matches a sanctions list."""
        requests = [describe_pending_payment(bank, payment) for payment in payments]
        parties = await self._books.run_query(
            read_named_parties,
            self._vault,
            requests,
            certified_names={},
            require_payer_name=False,
            require_payee_name=False,
        )
        findings = []
        for payment, payment_parties in zip(requests, parties, strict=True):
            blocked_payment = payment.to_blocked(self._clock_ms())
            for party in lists.expand_free_text_parties(payment_parties.parties):
                await lists.prefetch_matches(party)
                if matches := lists.find_matches(party):
                    findings.append(Finding(bank, party, matches, payment.payer, blocked_payment))
        return findings

    async def _enforce_payment_hits(self, bank: int) -> bool:
        """Pause, resume or end a batch of payments with hits. Return whether more are due."""
        hits = await self._books.run_query(self._read_pending_hits, bank)
        actions = {digest: _choose_pause_action(states.values()) for digest, states in hits.items()}
        self._applied = {
            digest: action
            for digest, action in self._applied.items()
            if actions.get(digest) is action
        }
        due_digests = [digest for digest in actions if digest not in self._applied]
        if self._lists is not None and all(
            actions[digest] is PauseAction.RESUME for digest in due_digests
        ):
            self._screener.activation.mark_checked(bank, self._lists, self._screened_position)
        if not due_digests:
            return False
        due_digests.sort(key=lambda digest: actions[digest] is PauseAction.RESUME)
        # Resuming can settle a payment, so it waits until the lists in force have been applied.
        payments = [
            payment
            for payment in await self._books.run_query(
                load_pending_payments, bank, due_digests[:BATCH_SIZE]
            )
            if actions[payment.digest] is not PauseAction.RESUME or self._is_screened(payment)
        ]
        if not payments:
            return False
        await self._books.database.write_durably(self._link_hits, bank, payments, hits)
        await self._block_amounts(
            [payment for payment in payments if actions[payment.digest] is PauseAction.END]
        )
        reasons = await self._submit(
            [
                self._build_pause_attestation(payment, actions[payment.digest])
                for payment in payments
            ]
        )
        for payment, reason in zip(payments, reasons, strict=True):
            if reason in (None, RejectReason.NOT_PENDING):
                self._applied[payment.digest] = actions[payment.digest]
        await self._books.database.write_durably(_record_refusals, payments, reasons)
        require_accepted(reasons, harmless=(RejectReason.NOT_PENDING,))
        return len(due_digests) > BATCH_SIZE

    def _read_pending_hits(
        self, snapshot: ReadSnapshot, bank: int
    ) -> dict[bytes, dict[bytes, HitState]]:
        return {
            digest: self._screener.signatures.verify_states(snapshot.connection, bank, states)
            for digest, states in find_pending_hits(snapshot, bank).items()
        }

    def _link_hits(
        self,
        connection: Connection,
        bank: int,
        payments: Sequence[BankPayment],
        hits: dict[bytes, dict[bytes, HitState]],
    ) -> None:
        """Record the payments that a hit concerns only through one of their accounts."""
        now_ms = self._clock_ms()
        for payment in payments:
            linked_ids = connection.scalars(select(BLOCKED.c.hit).filter_by(digest=payment.digest))
            blocked = describe_pending_payment(bank, payment).to_blocked(now_ms)
            new_ids = hits[payment.digest].keys() - set(linked_ids)
            findings = [
                Finding(bank, hit.party, hit.matches, payment.payer, blocked)
                for hit in load_hits(connection, self._vault, bank, new_ids)
            ]
            record_findings(connection, self._vault, findings, now_ms)

    async def _block_amounts(self, payments: Sequence[BankPayment]) -> None:
        """Block the amounts of held payments before they end, so that the payer never has them.

        From level 8 the ledger blocks them itself.
        """
        blocks = [
            block for payment in payments for block in self._build_amount_restrictions(payment)
        ]
        if blocks and not await self._books.run_query(_ledger_blocks_returned_funds):
            require_accepted(
                await self._submit(blocks),
                harmless=(RejectReason.NOT_PERMITTED, RejectReason.TOO_MANY_RESTRICTIONS),
            )

    def _is_screened(self, payment: BankPayment) -> bool:
        return self._lists is None or payment.position <= self._screened_position

    async def _update_freezes(self, bank: int) -> bool:
        """Submit all freezes that are due to be placed or lifted, and record the results."""
        reasons: list[RejectReason | None] = []
        for hit, holders, ledger_ms in await self._books.run_query(self._read_due_freezes, bank):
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
            results = await self._submit(drafts)
            refusals = (
                reason.code
                for reason in results
                if reason is not None and reason is not RejectReason.NO_RESTRICTION
            )
            await write(freezes.end_freeze, attempt, next(refusals, None))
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
                snapshot.as_of.time_ms,
            )
            for hit in freezes.list_due_freezes(snapshot.connection, self._vault, bank)
            if hit.freeze_state == "due"
            or not self._screener.signatures.find_unsigned_hits(snapshot.connection, bank, [hit.id])
        ]

    def _build_pause_attestation(self, payment: BankPayment, action: PauseAction) -> Attest:
        basis, payer = payment.digest, ZERO
        if payment.is_instruction:
            basis = payment.id
            payer = payment.payer.rjust(len(ZERO), b"\0")
        return Attest(*self._build_envelope(payer), int(Subject.PAUSE), int(action), basis)

    def _build_amount_restrictions(self, payment: BankPayment) -> list[Restrict]:
        """Return what blocks a held payment's amounts, as a hit does when it declines a payment."""
        if payment.state is not PendingState.REVIEW:
            return []
        totals = Counter[str]()
        for leg in payment.legs:
            totals[leg.asset] += leg.amount_minor
        target = AccountId(payment.payer), False, False, payment.digest
        return [
            Restrict(*self._build_envelope(), *target, int(RestrictionFlag.BLOCK_AMOUNT), 0, *total)
            for total in totals.items()
        ]

    def _build_block(self, payment: StoppedPayment, blocks: bool) -> Restrict:
        """Return what blocks a stopped payment's amount, or lifts that block."""
        target = AccountId(payment.account), False, False, payment.digest
        flag = int(RestrictionFlag.BLOCK_AMOUNT)
        if blocks:
            amount = payment.asset, payment.amount_minor
            return Restrict(*self._build_envelope(), *target, flag, 0, *amount)
        return Restrict(*self._build_envelope(), *target, 0, flag)

    def _build_envelope(
        self, payload_root: bytes = ZERO
    ) -> tuple[int, int, AccountId, PaymentId, int, bytes]:
        new_id = PaymentId(token_bytes(32))
        valid_ms = min(VALID_MS, self._terms.max_validity_ms // 2)
        return build_envelope(
            self._terms, self._account, new_id, self._clock_ms(), valid_ms, payload_root
        )


def _has_enforcement_work(snapshot: ReadSnapshot, now_ms: int) -> bool:
    """Return whether any bank has a pending payment, a due freeze or a due stopped payment."""
    query = _build_pending_work_query(snapshot.tables.waits)
    return bool(snapshot.connection.scalar(query, {"now_ms": now_ms}))


def _record_refusals(
    connection: Connection, payments: Sequence[BankPayment], reasons: Sequence[RejectReason | None]
) -> None:
    """Record for the case why the ledger rejected a pause action, or that it did not."""
    for payment, reason in zip(payments, reasons, strict=True):
        statement = update(STOPPED).filter_by(digest=payment.digest)
        statement = statement.values(refusal="" if reason is None else reason.code)
        change_rows(connection, Topic.RECORDS, statement)


def _ledger_blocks_returned_funds(snapshot: ReadSnapshot) -> bool:
    position = find_upgrade_position(
        snapshot.connection, snapshot.tables, lambda level: level.guards_pending
    )
    return position is not None


@lru_cache(maxsize=2)
def _build_pending_work_query(waits: Table) -> Select[Any]:
    return select(
        exists().where(waits.c.ended.is_(None))
        | exists().where(freezes.IS_DUE)
        | exists().where(STOPPED.c.due_ms <= bindparam("now_ms"))
    )


def _choose_pause_action(states: Collection[HitState]) -> PauseAction:
    if "confirmed" in states:
        return PauseAction.END
    return PauseAction.PAUSE if "open" in states else PauseAction.RESUME


def describe_pending_payment(bank: int, payment: BankPayment) -> PaymentToScreen:
    """Return what screening needs to know about one of the bank's pending payments."""
    asset = payment.legs[0].asset
    total_minor = sum(leg.amount_minor for leg in payment.legs if leg.asset == asset)
    payees = tuple(leg.payee for leg in payment.legs)
    return PaymentToScreen(
        payment.digest, bank, payment.payer, payment.id, payees, asset, total_minor
    )


def require_accepted(
    reasons: Sequence[RejectReason | None], harmless: Collection[RejectReason]
) -> None:
    """Raise `OperationalError` for the first rejection whose reason is not `harmless`."""
    for reason in reasons:
        if reason is not None and reason not in harmless:
            raise OperationalError(f"the ledger rejected a transaction with {reason.code}")
