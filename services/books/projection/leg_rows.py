"""Builds the rows of every outcome other than a settled plain payment, one leg at a time.

`decode_payment_event` defines what an outcome does with each leg. The payer has an entry for every
outcome of a leg, even one that moves nothing. The payee has an entry only when the leg pays.
"""

from collections import Counter
from collections.abc import Sequence
from itertools import groupby
from typing import Any, Final, NamedTuple

from tallystick.contracts.aml.measures.definition import Attempt
from tallystick.network.proofs.payment_events import (
    LegEffect,
    PaymentEvent,
    decode_legs,
    decode_payment_event,
)
from tallystick.network.proofs.payment_refs import named_by
from tallystick.network.proofs.receipts import INTERIM, OUTCOME, Status
from tallystick.network.wire.errors import present
from tallystick.network.wire.ids import AccountId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import (
    Attest,
    Change,
    ChangePolicy,
    Decide,
    Instruction,
    LinkCustomer,
    RaiseLevel,
    ReplaceKeys,
    Resolve,
    Restrict,
    Seize,
)
from tallystick.network.wire.transactions.queues import ExtendDay, ManageQueue, SetCalendar
from tallystick.services.books.certified_block import Block
from tallystick.services.books.cursor import INDEX_BITS, INDEX_MAX
from tallystick.services.books.markers import is_marker_row
from tallystick.services.books.projection.bank_flows import (
    QUARTER_MS,
    Move,
    NettingPass,
    has_intraday_deadline,
)
from tallystick.services.books.projection.calendars import CalendarChange
from tallystick.services.books.projection.controls import (
    ControlEvent,
    ScreeningHit,
    attestation_rows,
    screening_sources,
)
from tallystick.services.books.projection.decoded_transactions import (
    ISSUE,
    REDEEM,
    TRANSFER,
    RawOutcome,
    RawTransfer,
    notable_findings,
)
from tallystick.services.books.projection.row_batch import RowBatch, enter
from tallystick.services.books.projection.writer_cache import NO_ASSET, WriterCache
from tallystick.services.books.tables import id_ends

_SETTLED: Final = int(Status.SETTLED)


def legs_of(transaction: Any, status: int) -> Sequence[LegEffect]:
    """Return the legs that get a row, without their effects.

    A rejected seizure has none, because its row in the holder's history would tip off the holder.
    """
    if isinstance(transaction, RawTransfer):
        payer, payee = AccountId(transaction.account), AccountId(transaction.creditor)
        return (LegEffect(0, payer, payee, transaction.asset, transaction.amount_minor),)
    if isinstance(transaction, Seize) and status != _SETTLED:
        return ()
    return decode_legs(transaction)


class _Ending(NamedTuple):
    """The final outcome of a pending payment."""

    at: int
    transaction: Any
    ended: RawOutcome
    legs: Sequence[LegEffect]
    is_netted: bool


class BlockRows:
    """Adds the rows of one block's outcomes to a batch. Call it in ledger order."""

    def __init__(self, sheet: RowBatch, carried: WriterCache, block: Block) -> None:
        self.sheet, self.carried, self.block = sheet, carried, block
        self._quarter = block.header.time_ms // QUARTER_MS
        self._advance: Counter[tuple[int, int]] = Counter()
        """The credits of the current netting pass that have no entry yet, by account and asset."""

    def write(self, at: int, transaction: Any, ended: RawOutcome) -> None:
        """Add the rows for a transaction of this block."""
        legs = legs_of(transaction, ended.status)
        # A transfer gets here only if it did not settle, and then it has no effect.
        if legs and ended.kind != TRANSFER and ended.status != Status.REJECTED:
            legs = self._decode_event(at, transaction).legs
        self.sheet.moves += self._write_legs(at, transaction, ended, legs)
        if not legs or isinstance(transaction, Seize):
            self._write_sender(at, len(legs), transaction, ended)
        if ended.status == _SETTLED:
            self._note_settled(at, transaction)
        elif ended.status in INTERIM:
            self._begin(at, transaction, ended, legs)
        elif ended.reason == RejectReason.TERMS_DIFFER.number:
            self.sheet.pending.add_mismatch(at, transaction, self.block.bodies[at & INDEX_MAX])
        elif sources := screening_sources(ended.findings):
            self._note_hits(at, transaction, ended, legs, sources)

    def write_later(self, later: Sequence[RawOutcome]) -> None:
        """Add the rows for the pending payments that ended in this block.

        A netting pass settles as one step. The balance in each of its entries therefore includes
        all of the account's credits in the pass, and the debits up to that entry.
        """
        first = self.block.header.height << INDEX_BITS
        indexed = zip(self.block.deferred_indexes, later, strict=True)
        endings = [self._ending(first + index, ended) for index, ended in indexed]
        accounts, existing = self.carried.accounts, self.carried.existing
        for is_netted, group in groupby(endings, key=lambda each: each.is_netted):
            step = list(group)
            for leg in (leg for each in step for leg in each.legs if is_netted):
                payee = accounts[present(leg.payee, "a queued payment has no payee")][0]
                self._advance[payee, existing[leg.asset]] += leg.moved_minor
            moves = [move for each in step for move in self._write_legs(*each[:4])]
            self.sheet.moves += [NettingPass(self._quarter, moves)] if is_netted else moves
            self.sheet.pending.ends += [(each.ended.digest, each.at) for each in step]
            self._advance.clear()

    def _decode_event(self, at: int, transaction: Any) -> PaymentEvent:
        outcome = OUTCOME.decode_own(self.block.outcomes[at & INDEX_MAX])
        return decode_payment_event(transaction, outcome)

    def _ending(self, at: int, ended: RawOutcome) -> _Ending:
        transaction = self.sheet.pending.transactions[ended.digest]
        event = self._decode_event(at, transaction)
        if event.was_queued:
            self.sheet.queues.removed[ended.digest] = self.block.header.height
        is_netted = event.was_queued and ended.status == _SETTLED
        return _Ending(at, transaction, ended, event.legs, is_netted)

    def _write_legs(
        self, at: int, transaction: Any, ended: RawOutcome, legs: Sequence[LegEffect]
    ) -> list[Move]:
        """Add a payment row and the entries for each leg. Return what counts as interbank flow."""
        if not legs:
            return []
        sheet, carried, kind, reason = self.sheet, self.carried, ended.kind, ended.reason
        outcome = ended.status, reason, ended.cause, ended.id, *id_ends([ended.id, ended.digest])
        findings, named = notable_findings(ended.findings), named_by(transaction) or None
        settled, moves = ended.status == _SETTLED, list[Move]()
        has_deadline = self._has_intraday_deadline(transaction, ended.digest)
        for leg in legs:
            payer, payer_bank = carried.accounts[leg.payer]
            payee, payee_bank = (None, None) if leg.payee is None else carried.accounts[leg.payee]
            held, minor = carried.existing.get(leg.asset, NO_ASSET), leg.amount_minor
            payer_minor = 0 if kind == ISSUE else -leg.debit_minor
            if not (settled and kind == ISSUE):
                self._enter((payer, held, at, 2 * leg.number), payee, payer_minor)
            if payee is not None and leg.moved_minor:
                other = None if kind == ISSUE else payer
                self._enter((payee, held, at, 2 * leg.number + 1), other, leg.moved_minor)
            if settled and kind in (ISSUE, REDEEM):
                bank = payee_bank if kind == ISSUE else payer_bank
                key = self._quarter, present(bank, "money moved in an account without a bank"), held
                sheet.issued[key] = sheet.issued.get(key, 0) + (minor if kind == ISSUE else -minor)
            elif ended.status not in INTERIM and not is_marker_row(kind, payer, payee, named):
                timed = has_deadline and payee_bank not in (None, payer_bank)
                moves.append((self._quarter, payer_bank, payee_bank, held, minor, reason, timed))
            paid = payer, payee, carried.codes[leg.asset], minor
            sheet.payments.append((at, leg.number, kind, *paid, *outcome, findings, named, payer_minor))  # fmt: skip
            findings = None
        return moves

    def _has_intraday_deadline(self, transaction: Any, digest: bytes) -> bool:
        """Return whether the payer set an intraday deadline. An authorization only expires."""
        due_ms = self.sheet.pending.began_ms.get(digest, self.block.header.time_ms)
        if isinstance(transaction, Instruction):
            if transaction.is_authorization:
                return False
            due_ms = max(due_ms, transaction.earliest_ms)
        return has_intraday_deadline(getattr(transaction, "settle_by_ms", 0), due_ms)

    def _enter(self, place: tuple[int, int, int, int], other: int | None, minor: int) -> None:
        advance_minor = self._advance.get(place[:2], 0)
        if advance_minor and minor > 0:
            advance_minor = self._advance[place[:2]] = advance_minor - minor
        enter(self.sheet, self.carried, place, other, minor, advance_minor)

    def _write_sender(self, at: int, leg: int, transaction: Any, ended: RawOutcome) -> None:
        """Add the row of a transaction that moves none of its sender's money."""
        accounts = self.carried.accounts
        sender, bank = accounts[ended.account]
        named = transaction.holder if isinstance(transaction, ReplaceKeys) else ended.opened
        subject = accounts[named][0] if named else None
        if ended.reason:
            self.sheet.moves.append((self._quarter, bank, None, NO_ASSET, 0, ended.reason, False))
        outcome = (
            ended.status,
            ended.reason,
            ended.cause,
            ended.id,
            *id_ends([ended.id, ended.digest]),
        )
        self.sheet.payments.append((at, leg, ended.kind, sender, subject, None, None, *outcome, None, None, None))  # fmt: skip

    def _note_settled(self, at: int, transaction: Any) -> None:
        """Record what a settled transaction changes apart from balances."""
        if isinstance(transaction, Decide | Resolve):
            self.sheet.pending.decisions.append((transaction.payment, at))
        if isinstance(transaction, Change | ChangePolicy):
            for founded in transaction.assets:
                self.carried.existing[founded.code] = self.carried.codes[founded.code]
        if isinstance(transaction, ChangePolicy | LinkCustomer | Restrict | Seize | RaiseLevel):
            self.sheet.controls.append(ControlEvent(at, transaction))
        if isinstance(transaction, Attest):
            self.sheet.attestations += attestation_rows(at, transaction)
        if isinstance(transaction, ManageQueue):
            self.sheet.queues.moves.append((at, transaction))
        if isinstance(transaction, SetCalendar | ExtendDay):
            self.sheet.calendars.append(CalendarChange(at, self.block.header.time_ms, transaction))

    def _begin(
        self, at: int, transaction: Any, ended: RawOutcome, legs: Sequence[LegEffect]
    ) -> None:
        """Add the rows for a payment that becomes pending."""
        accounts, pending = self.carried.accounts, self.sheet.pending
        waiting_for = self._decode_event(at, transaction).waiting_for
        state, named = present(waiting_for, "the outcome is final"), named_by(transaction) or None
        is_instruction = isinstance(transaction, Instruction)
        until_ms = transaction.settle_by_ms if is_instruction else transaction.valid_until_ms
        pending.begin(at, ended.digest, state, transaction, self.block.bodies[at & INDEX_MAX])
        pending.began_ms[ended.digest] = self.block.header.time_ms
        if ended.status == Status.QUEUED:
            bank = accounts[ended.account][1]
            self.sheet.queues.add(at, self.block.header.time_ms, ended.digest, bank, transaction)
        for leg in legs:
            payee = accounts[present(leg.payee, "a pending payment has no payee")][0]
            paid = accounts[leg.payer][0], payee, self.carried.existing[leg.asset], leg.amount_minor
            pending.waits.append((ended.digest, leg.number, int(state), at, *paid, until_ms, None, named, None, None))  # fmt: skip

    def _note_hits(
        self,
        at: int,
        transaction: Any,
        ended: RawOutcome,
        legs: Sequence[LegEffect],
        sources: frozenset[int],
    ) -> None:
        """Record a screening hit, which blocks the payment's amount in each screened asset."""
        payer, hits = self.carried.accounts[ended.account][0], []
        for asset in sorted({leg.asset for leg in legs}):
            own = [leg for leg in legs if leg.asset == asset]
            total_minor = sum(leg.amount_minor for leg in own)
            attempt = Attempt(total_minor, len(own), own[0].payee or b"", ended.digest)
            _, balance_minor, _ = self.carried.last[payer, self.carried.existing[asset]]
            hits.append(ScreeningHit(ended.kind, asset, attempt, balance_minor, sources))
        self.sheet.controls.append(ControlEvent(at, transaction, tuple(hits)))
