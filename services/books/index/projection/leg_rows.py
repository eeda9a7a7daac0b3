"""Builds the rows of every outcome other than a settled plain payment, one leg at a time.

`decode_payment_event` defines what an outcome does with each leg. The payer has an entry for every
outcome of a leg, even one that moves nothing. The payee has an entry only when the leg pays.
"""

from collections import Counter
from collections.abc import Sequence
from itertools import groupby
from typing import Any, Final, NamedTuple

from tallystick.common.errors import require_present
from tallystick.contracts.aml.measures.definition import Attempt
from tallystick.contracts.aml.rule_outcome import HOLD
from tallystick.contracts.aml.rules.per_payment import R01, R02
from tallystick.network.proofs.instant_transfers import is_instant_transfer
from tallystick.network.proofs.payment_events import LegEffect, PaymentEvent, decode_payment_event
from tallystick.network.proofs.payment_refs import get_payment_reference
from tallystick.network.proofs.receipts import INTERIM_STATUSES, OUTCOME, Cause, Status
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import (
    Attest,
    Change,
    ChangeBank,
    ChangePolicy,
    Decide,
    Instruction,
    LinkCustomer,
    RaiseLevel,
    ReplaceKeys,
    Resolve,
    Restrict,
    Ruling,
    Seize,
    Subject,
    Transfer,
    UnlinkCustomer,
)
from tallystick.network.wire.transactions.banks import BankAction
from tallystick.network.wire.transactions.controls import PauseAction
from tallystick.network.wire.transactions.instructions import ResolveAction
from tallystick.network.wire.transactions.queues import ExtendDay, ManageQueue, SetCalendar
from tallystick.services.books.index.projection.bank_changes import get_root_account
from tallystick.services.books.index.projection.bank_flows import (
    Move,
    NettingPass,
    has_intraday_deadline,
)
from tallystick.services.books.index.projection.calendars import CalendarChange
from tallystick.services.books.index.projection.controls import (
    ControlEvent,
    ScreeningHit,
    build_attestation_rows,
    find_screening_sources,
)
from tallystick.services.books.index.projection.pauses import get_action_target, get_payment_target
from tallystick.services.books.index.projection.row_batch import RowBatch, append_entry
from tallystick.services.books.index.projection.writer_cache import WriterCache
from tallystick.services.database.blocks.certified_block import Block
from tallystick.services.database.blocks.decoded_transactions import (
    ISSUE,
    REDEEM,
    TRANSFER,
    RawOutcome,
    RawTransfer,
    encode_notable_findings,
    select_row_legs,
)
from tallystick.services.database.cursor import INDEX_BITS, INDEX_MAX
from tallystick.services.database.generations.table_rows import PaymentRow
from tallystick.services.database.markers import is_marker_row
from tallystick.services.database.tables.ledger import NO_ASSET, QUARTER_MS, id_suffixes
from tallystick.services.sql.bulk_insert import build_row

_SETTLED: Final = int(Status.SETTLED)


class _FinalOutcome(NamedTuple):
    """The final outcome of a pending payment."""

    position: int
    transaction: Any
    raw_outcome: RawOutcome
    legs: Sequence[LegEffect]
    is_netted: bool


class BlockRows:
    """Adds the rows of one block's outcomes to a batch. Call it in ledger order."""

    def __init__(self, batch: RowBatch, cache: WriterCache, block: Block) -> None:
        self.batch, self.cache, self.block = batch, cache, block
        self._quarter = block.header.time_ms // QUARTER_MS
        self._netting_advances: Counter[tuple[int, int]] = Counter()
        """The credits of the current netting pass that have no entry yet, by account and asset."""
        self._denied_digests: set[bytes] = set()

    def add_transaction(self, position: int, transaction: Any, outcome: RawOutcome) -> None:
        legs = select_row_legs(transaction, outcome.status)
        # A transfer gets here only if it did not settle, and then it has no effect.
        if legs and outcome.kind != TRANSFER and outcome.status != Status.REJECTED:
            legs = self._decode_event(position, transaction).legs
        self.batch.moves += self._add_leg_rows(position, transaction, outcome, legs)
        if not legs or isinstance(transaction, Seize):
            self._add_sender_row(position, len(legs), transaction, outcome)
        if outcome.status == _SETTLED:
            self._record_settled_effects(position, transaction)
        elif outcome.status in INTERIM_STATUSES:
            self._add_pending_rows(position, transaction, outcome, legs)
        elif outcome.reason == RejectReason.TERMS_DIFFER.number:
            self.batch.pending.add_mismatch(
                position, transaction, self.block.bodies[position & INDEX_MAX]
            )
        elif sources := find_screening_sources(outcome.findings):
            self._record_screening_hits(position, transaction, outcome, legs, sources)

    def add_deferred_outcomes(self, outcomes: Sequence[RawOutcome]) -> None:
        """Add the rows for the pending payments that ended in this block.

        A netting pass settles as one step. The balance in each of its entries therefore includes
        all of the account's credits in the pass, and the debits up to that entry.
        """
        first_position = self.block.header.height << INDEX_BITS
        final_outcomes = [
            self._build_final_outcome(first_position + index, outcome)
            for index, outcome in zip(self.block.deferred_indexes, outcomes, strict=True)
        ]
        for is_netted, group in groupby(final_outcomes, key=lambda outcome: outcome.is_netted):
            self._add_final_outcomes(list(group), is_netted=is_netted)

    def _add_final_outcomes(self, outcomes: Sequence[_FinalOutcome], *, is_netted: bool) -> None:
        """Add the rows for consecutive outcomes, of which either all or none were netted."""
        if is_netted:
            legs = (leg for outcome in outcomes for leg in outcome.legs)
            for leg in legs:
                payee_id = require_present(leg.payee, "a queued payment has no payee")
                payee, _ = self.cache.accounts[payee_id]
                asset_number = self.cache.existing_assets[leg.asset]
                self._netting_advances[payee, asset_number] += leg.moved_minor
        moves: list[Move] = []
        for outcome in outcomes:
            moves += self._add_leg_rows(
                outcome.position, outcome.transaction, outcome.raw_outcome, outcome.legs
            )
        self.batch.moves += [NettingPass(self._quarter, moves)] if is_netted else moves
        self.batch.pending.ends += [
            (outcome.raw_outcome.digest, outcome.position) for outcome in outcomes
        ]
        self._netting_advances.clear()
        for outcome in outcomes:
            self._end_pause(outcome)

    def _end_pause(self, outcome: _FinalOutcome) -> None:
        """Note the end of a payment that was paused, whose returned funds the ledger may block."""
        payment, digest = outcome.transaction, outcome.raw_outcome.digest
        target = get_payment_target(payment, digest)
        # A bank cannot see the network's late hit, but nothing else denies without a decision.
        is_hit = outcome.raw_outcome.cause == Cause.DENIED and digest not in self._denied_digests
        if is_hit or self.batch.pending.pauses.get(target):
            self.batch.pending.pauses[target] = False
            if any(leg.reserved_change_minor for leg in outcome.legs):
                event = ControlEvent(outcome.position, payment, paused_digest=digest)
                self.batch.controls.append(event)

    def _decode_event(self, position: int, transaction: Any) -> PaymentEvent:
        outcome = OUTCOME.decode_trusted(self.block.outcomes[position & INDEX_MAX])
        return decode_payment_event(transaction, outcome)

    def _build_final_outcome(self, position: int, raw_outcome: RawOutcome) -> _FinalOutcome:
        transaction = self.batch.pending.transactions[raw_outcome.digest]
        event = self._decode_event(position, transaction)
        if event.was_queued:
            self.batch.queues.removed[raw_outcome.digest] = self.block.header.height
        is_netted = event.was_queued and raw_outcome.status == _SETTLED
        return _FinalOutcome(position, transaction, raw_outcome, event.legs, is_netted)

    def _add_leg_rows(
        self, position: int, transaction: Any, raw_outcome: RawOutcome, legs: Sequence[LegEffect]
    ) -> list[Move]:
        """Add a payment row and the entries for each leg. Return what counts as interbank flow."""
        if not legs:
            return []
        batch = self.batch
        cache = self.cache
        kind = raw_outcome.kind
        reason = raw_outcome.reason
        id_end, digest_end = id_suffixes([raw_outcome.id, raw_outcome.digest])
        findings = encode_notable_findings(raw_outcome.findings)
        reference = get_payment_reference(transaction) or None
        is_settled = raw_outcome.status == _SETTLED
        is_final = raw_outcome.status not in INTERIM_STATUSES
        moves = list[Move]()
        has_deadline = self._has_intraday_deadline(transaction, raw_outcome.digest)
        for leg in legs:
            payer, payer_bank = cache.accounts[leg.payer]
            payee, payee_bank = (None, None) if leg.payee is None else cache.accounts[leg.payee]
            asset_number = cache.existing_assets.get(leg.asset, NO_ASSET)
            amount_minor = leg.amount_minor
            payer_minor = 0 if kind == ISSUE else -leg.debit_minor
            if not (is_settled and kind == ISSUE):
                payer_key = payer, asset_number, position, 2 * leg.number
                self._add_entry(payer_key, payee, payer_minor)
            if payee is not None and leg.moved_minor:
                counterparty = None if kind == ISSUE else payer
                payee_key = payee, asset_number, position, 2 * leg.number + 1
                self._add_entry(payee_key, counterparty, leg.moved_minor)
            if is_settled and kind == ISSUE:
                self._count_issuance(payee_bank, asset_number, amount_minor)
            elif is_settled and kind == REDEEM:
                self._count_issuance(payer_bank, asset_number, -amount_minor)
            elif is_final and not is_marker_row(kind, payer, payee, reference):
                is_time_critical = has_deadline and payee_bank not in (None, payer_bank)
                route = self._quarter, payer_bank, payee_bank, asset_number
                moves.append(Move(*route, amount_minor, reason, is_time_critical))
            row = PaymentRow(
                position,
                leg.number,
                kind,
                payer,
                payee,
                cache.codes[leg.asset],
                amount_minor,
                raw_outcome.status,
                reason,
                raw_outcome.cause,
                raw_outcome.id,
                id_end,
                digest_end,
                findings,
                request=reference,
                payer_minor=payer_minor,
            )
            batch.payments.append(row)
            findings = None  # only the first leg's row stores them
        return moves

    def _count_issuance(self, bank: int | None, asset_number: int, change_minor: int) -> None:
        bank = require_present(bank, "money moved in an account without a bank")
        key = self._quarter, bank, asset_number
        self.batch.issued[key] = self.batch.issued.get(key, 0) + change_minor

    def _has_intraday_deadline(self, transaction: Any, digest: bytes) -> bool:
        """Return whether the payer set an intraday deadline. An authorization only expires, and an
        instant payment's deadline is the scheme's.
        """
        due_ms = self.batch.pending.began_ms.get(digest, self.block.header.time_ms)
        if isinstance(transaction, RawTransfer | Transfer) and is_instant_transfer(
            transaction.payload_root, transaction.settle_by_ms, due_ms
        ):
            return False
        if isinstance(transaction, Instruction):
            if transaction.is_authorization:
                return False
            due_ms = max(due_ms, transaction.earliest_ms)
        return has_intraday_deadline(getattr(transaction, "settle_by_ms", 0), due_ms)

    def _add_entry(
        self, entry_key: tuple[int, int, int, int], counterparty: int | None, amount_minor: int
    ) -> None:
        advance_minor = self._netting_advances.get(entry_key[:2], 0)
        if advance_minor and amount_minor > 0:
            advance_minor = self._netting_advances[entry_key[:2]] = advance_minor - amount_minor
        append_entry(self.batch, self.cache, entry_key, counterparty, amount_minor, advance_minor)

    def _add_sender_row(
        self, position: int, leg: int, transaction: Any, raw_outcome: RawOutcome
    ) -> None:
        accounts = self.cache.accounts
        sender, bank = accounts[raw_outcome.account]
        subject_id = (
            transaction.holder if isinstance(transaction, ReplaceKeys) else raw_outcome.opened
        )
        if isinstance(transaction, ChangeBank) and raw_outcome.status == Status.SETTLED:
            subject_id = get_root_account(transaction.chain, transaction.bank)
        subject = accounts[subject_id][0] if subject_id else None
        if raw_outcome.reason:
            self.batch.moves.append(
                Move(self._quarter, bank, None, NO_ASSET, 0, raw_outcome.reason, False)
            )
        id_end, digest_end = id_suffixes([raw_outcome.id, raw_outcome.digest])
        row = PaymentRow(
            position,
            leg,
            raw_outcome.kind,
            payer=sender,
            payee=subject,
            asset=None,
            amount_minor=None,
            status=raw_outcome.status,
            reason=raw_outcome.reason,
            cause=raw_outcome.cause,
            id=raw_outcome.id,
            id_end=id_end,
            digest_end=digest_end,
        )
        self.batch.payments.append(row)

    def _record_settled_effects(self, position: int, transaction: Any) -> None:
        """Record what a settled transaction changes apart from balances."""
        if isinstance(transaction, Attest):  # every second transaction of a screening bank
            self._record_attestation(position, transaction)
            return
        if isinstance(transaction, Decide | Resolve):
            self.batch.pending.decisions.append((transaction.payment, position))
            if isinstance(transaction, Decide):
                is_denial = transaction.verdict == Ruling.DENY
            else:
                is_denial = transaction.action == ResolveAction.DENY
            if is_denial:
                self._denied_digests.add(transaction.payment)
        if isinstance(transaction, Change | ChangePolicy):
            for new_asset in transaction.assets:
                self.cache.existing_assets[new_asset.code] = self.cache.codes[new_asset.code]
        if isinstance(
            transaction,
            ChangePolicy | LinkCustomer | UnlinkCustomer | Restrict | Seize | RaiseLevel,
        ):
            self.batch.controls.append(ControlEvent(position, transaction))
        if (
            isinstance(transaction, ChangeBank)
            and transaction.action == BankAction.COMPLETE_RECOVERY
        ):
            self.batch.controls.append(ControlEvent(position, transaction))
        if isinstance(transaction, ManageQueue):
            self.batch.queues.moves.append((position, transaction))
        if isinstance(transaction, SetCalendar | ExtendDay):
            self.batch.calendars.append(
                CalendarChange(position, self.block.header.time_ms, transaction)
            )

    def _record_attestation(self, position: int, attest: Attest) -> None:
        if attest.subject == Subject.PAUSE:
            is_paused = attest.value != PauseAction.RESUME
            self.batch.pending.pauses[get_action_target(attest)] = is_paused
        else:
            table = self.cache.tables.controls.attestations
            self.batch.attestations += build_attestation_rows(table, position, attest)

    def _add_pending_rows(
        self, position: int, transaction: Any, outcome: RawOutcome, legs: Sequence[LegEffect]
    ) -> None:
        accounts = self.cache.accounts
        pending = self.batch.pending
        waiting_for = self._decode_event(position, transaction).waiting_for
        state = require_present(waiting_for, "the outcome is final")
        reference = get_payment_reference(transaction) or None
        is_instruction = isinstance(transaction, Instruction)
        until_ms = transaction.settle_by_ms if is_instruction else transaction.valid_until_ms
        body = self.block.bodies[position & INDEX_MAX]
        pending.begin(position, outcome.digest, state, transaction, body)
        pending.began_ms[outcome.digest] = self.block.header.time_ms
        if find_screening_sources(outcome.findings, HOLD):
            pending.pauses[get_payment_target(transaction, outcome.digest)] = True
        reviewed_assets = _find_assets_over_limits(transaction, outcome)
        if outcome.status == Status.QUEUED:
            self._add_queued_row(position, transaction, outcome)
        for leg in legs:
            payee, _ = accounts[require_present(leg.payee, "a pending payment has no payee")]
            payer, _ = accounts[leg.payer]
            row = build_row(
                self.cache.tables.waits,
                digest=outcome.digest,
                leg=leg.number,
                state=int(state),
                position=position,
                payer=payer,
                payee=payee,
                asset=self.cache.existing_assets[leg.asset],
                amount_minor=leg.amount_minor,
                until_ms=until_ms,
                request=reference,
                is_within_limits=leg.asset not in reviewed_assets,
            )
            pending.waits.append(row)

    def _add_queued_row(self, position: int, payment: Instruction, outcome: RawOutcome) -> None:
        """Put a payment behind the others of its priority."""
        (leg,) = payment.legs
        _, bank = self.cache.accounts[outcome.account]
        row = build_row(
            self.cache.tables.queues.queued,
            digest=outcome.digest,
            asset=leg.asset,
            bank=bank,
            priority=payment.priority,
            turn=position,
            position=position,
            time_ms=self.block.header.time_ms,
            payer=payment.account,
            id=payment.id,
            payee=leg.creditor,
            amount_minor=leg.amount_minor,
            earliest_ms=payment.earliest_ms,
            settle_by_ms=payment.settle_by_ms,
        )
        self.batch.queues.added.append(row)

    def _record_screening_hits(
        self,
        position: int,
        transaction: Any,
        outcome: RawOutcome,
        legs: Sequence[LegEffect],
        sources: frozenset[int],
    ) -> None:
        """Record a screening hit, which blocks the payment's amount in each screened asset."""
        payer, _ = self.cache.accounts[outcome.account]
        hits = []
        for asset in sorted({leg.asset for leg in legs}):
            asset_legs = [leg for leg in legs if leg.asset == asset]
            total_minor = sum(leg.amount_minor for leg in asset_legs)
            attempt = Attempt(
                total_minor, len(asset_legs), asset_legs[0].payee or b"", outcome.digest
            )
            _, balance_minor, _ = self.cache.running_totals[
                payer, self.cache.existing_assets[asset]
            ]
            hits.append(ScreeningHit(outcome.kind, asset, attempt, balance_minor, sources))
        self.batch.controls.append(ControlEvent(position, transaction, tuple(hits)))


def _find_assets_over_limits(payment: Any, outcome: RawOutcome) -> set[str]:
    """Return the assets in which the network's review limit (R02) held a payment.

    The findings of each asset start with that of rule R01, in the order of the assets.
    """
    assets = iter(payment.totals_by_asset())
    asset = ""
    reviewed_assets = set()
    for finding in outcome.findings:
        if finding.rule == R01:
            asset = next(assets)
        elif finding.rule == R02 and finding.outcome == HOLD:
            reviewed_assets.add(asset)
    return reviewed_assets
