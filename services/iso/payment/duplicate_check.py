"""Detects duplicate payments by checking whether a ledger transaction has already used a payment's
id (its idempotency key).

The ledger allows only one transaction per id, so that transaction determines the payment's status.
The gateway's database is not authoritative, because it may have been restored from a backup or have
lost a message to an erasure. The gateway therefore does this lookup before it pays, rejects,
cancels or reports a payment.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, replace
from datetime import date
from typing import Final

from tallystick.common.bounded_cache import BoundedCache
from tallystick.common.errors import OperationalError, require_present
from tallystick.network.proofs.outcome_checks import moved_amount
from tallystick.network.proofs.payment_details import extract_payment
from tallystick.network.proofs.payment_refs import get_payment_reference
from tallystick.network.proofs.receipts import Status
from tallystick.network.proofs.uetr_ids import next_attempt_id, parse_uetr_id
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import AccountId, PaymentId
from tallystick.network.wire.reason_codes import BY_NUMBER, RejectReason
from tallystick.network.wire.transactions import Instruction, Seize
from tallystick.network.wire.transactions.codec import decode
from tallystick.services.database.cursor import LedgerPosition, decode_position
from tallystick.services.database.read_snapshot import Books, ReadSnapshot
from tallystick.services.iso.messages.message_ids import is_return_id
from tallystick.services.iso.messages.payment_status import (
    DATE_WITHDRAWN,
    PENDING,
    QUEUED,
    RECALLED,
    REJECTED,
    RETURN_WITHDRAWN,
    SETTLED,
    Verdict,
    bank_decline_status,
    decode_missed_date,
    decode_refusal_note,
    expired_status,
    ledger_rejection_status,
    missed_date_id,
    pending_status,
)
from tallystick.services.iso.payment.other_accounts import OtherAccounts
from tallystick.services.iso.payment.payment_lookup import (
    find_outcome_for_used_id,
    select_possibly_used_ids,
)
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.marker_transactions import get_marker_note
from tallystick.wallet.core.outcomes import Expired, Interim, ReceiptOutcome, Rejected, Settled
from tallystick.wallet.errors import Archived, Unreachable, WalletError
from tallystick.wallet.submission.used_ids import NoOutcome, UsedBefore, Word

LOOKUP_TIMEOUT_S: Final = 5.0
"""Timeout for one lookup on the nodes."""
CONCURRENT_LOOKUPS_MAX: Final = 16
"""Maximum number of concurrent lookups, for ids that need an individual query."""
CLEARED_IDS_MAX: Final = 4_000
"""Number of ids for which other accounts' payments are remembered to be unrelated."""

_LEFT_QUEUE: Final = (RejectReason.REVOKED, RejectReason.NOT_FUNDED)
_BOOKS_BEHIND: Final = Verdict(
    PENDING,
    None,
    "The duplicate check is waiting for the bank's books service to catch up with the ledger.",
)


@dataclass(frozen=True, slots=True)
class EarlierTransaction:
    """The status and details of the ledger transaction that has already used a payment id."""

    verdict: Verdict
    """The transaction's status. It is also PDNG if the lookup failed, in which case the other
    fields are empty.
    """
    payee: bytes | None = None
    asset: str | None = None
    amount_minor: int | None = None
    note: bytes = b""
    """The note, if the transaction is a marker (`wallet.core.marker_transactions`)."""
    interim: Interim | None = None
    """The verified outcome, if the transaction is pending. It is needed to cancel it."""
    has_left_queue: bool = False
    """Whether it was revoked from the queue or expired in it."""
    earliest_ms: int = 0
    """The earliest time of a timed payment, if its receipt is available."""
    remembered_status: str = ""
    """For an unknown result, the final status that f+1 validators remember without a receipt."""
    other_payments: tuple["EarlierTransaction", ...] = ()
    """For an unknown result, what the bank's other accounts have paid, rejected or begun with this
    UETR. A customer can use any UETR, so none of them determines a payment's status.
    """
    commitment: bytes = b""
    """The commitment to the message that the payee's bank has acknowledged, if any."""
    fingerprint: bytes = b""
    """The field in which the gateway records the message's fingerprint (`fingerprints`)."""
    valid_until_ms: int = 0
    """The transaction's deadline, if its receipt is available."""

    @property
    def is_unknown(self) -> bool:
        """Whether the ledger lookup failed, so that it is unknown whether the payment id has been
        used.
        """
        return not (self.verdict.is_final or self.verdict.is_waiting)


class DuplicateCheck:
    """Checks whether payment ids have already been used on the ledger. It queries the nodes with
    the access token of the given wallet.
    """

    def __init__(
        self, wallet: Wallet, books: Books, other_accounts: OtherAccounts | None = None
    ) -> None:
        """Set up the check.

        `books` is the bank's own books database. It is queried if the nodes have pruned their old
        blocks.
        """
        wallet.used_ids.has_own_history = True
        self._wallet = wallet
        self._books = books
        self._other_accounts = other_accounts
        self.cleared_ids = BoundedCache[bytes, None](limit=CLEARED_IDS_MAX)
        """Ids whose `other_payments` differ from the stored message. They stop no recall."""
        self.former_accounts: Sequence[AccountId] = ()
        self.load_former_accounts: Callable[[], Awaitable[list[AccountId]]] | None = None
        """Called before each lookup until it succeeds. See `FormerAccounts.synchronize`."""

    async def find_earlier_transactions(
        self, ids: Sequence[bytes], account: AccountId | None = None
    ) -> dict[bytes, EarlierTransaction]:
        """Look up payment ids on the ledger, and return the earlier transaction for each id that
        was used. An id whose lookup failed gets a result that is marked as unknown.

        Ids that are missing from the result were never used. Without `account`, the lookup covers
        every account from which the gateway has paid.
        """
        transactions = await self._look_up_ids(ids, account)
        # A marker says if a payment left the queue because its date was withdrawn (`value_dates`),
        # or if a freeze ended a queued or held return (`freeze_watch`).
        payment_ids_by_marker = {
            missed_date_id(payment_id): payment_id
            for payment_id, use in transactions.items()
            if use.has_left_queue
            or (use.verdict.reason == RECALLED.reason and not use.note and is_return_id(payment_id))
        }
        markers = await self._look_up_ids(list(payment_ids_by_marker), account)
        for marker_id, marker in markers.items():
            payment_id = payment_ids_by_marker[marker_id]
            if marker.is_unknown:
                transactions[payment_id] = marker
            elif decode_missed_date(marker.note) is not None:
                verdict = RETURN_WITHDRAWN if is_return_id(payment_id) else DATE_WITHDRAWN
                transactions[payment_id] = replace(transactions[payment_id], verdict=verdict)
        if account is None:
            unused_ids = [id_ for id_ in ids if id_ not in transactions and parse_uetr_id(id_)]
            transactions |= await self._look_up_in_other_accounts(unused_ids)
        return transactions

    async def _look_up_in_other_accounts(
        self, ids: Sequence[bytes]
    ) -> dict[bytes, EarlierTransaction]:
        """Return an unknown result for each id that another account of the bank may have used."""
        ids = [id_ for id_ in ids if id_ not in self.cleared_ids]
        if not ids or self._other_accounts is None:
            return {}
        try:
            payers = await self._other_accounts.find_possible_payers(ids)
        except (OperationalError, Refused, WalletError) as error:
            return dict.fromkeys(ids, unknown_result(str(error)))
        own_accounts = {self._wallet.account, *self.former_accounts}
        payments: dict[bytes, tuple[EarlierTransaction, ...]] = {}
        results = {}
        for payer in sorted(payers - own_accounts):
            result = unknown_result(
                f"Account {payer.hex()} has used this UETR. Set former_accounts in iso.toml."
            )
            ids_by_attempt = {id_: id_ for id_ in ids}
            while ids_by_attempt:
                uses = await self._look_up_in_account(list(ids_by_attempt), payer)
                requested_ids, ids_by_attempt = ids_by_attempt, {}
                for attempt_id, use in uses.items():
                    id_ = requested_ids[attempt_id]
                    if await self._other_accounts.is_customer_payment(payer, use.valid_until_ms):
                        continue
                    if REJECTED in (use.verdict.status, use.remembered_status):
                        if next_id := next_attempt_id(attempt_id):
                            ids_by_attempt[next_id] = id_
                        # After any other rejection, the payer may have paid under a new UETR.
                        if is_return_id(id_) or use.verdict.reason == DATE_WITHDRAWN.reason:
                            continue
                    if use.payee not in own_accounts:  # that would only fund the payment
                        payments[id_] = (*payments.get(id_, ()), use)
                        results[id_] = replace(result, other_payments=payments[id_])
        return results

    async def fetch_missed_value_dates(self, ids: Sequence[bytes]) -> dict[bytes, date | None]:
        """Return the value date that the ledger records as missed for each of these payments.

        A payment without a record is omitted. Its date is None if the lookup failed.
        """
        payment_ids = {missed_date_id(payment_id): payment_id for payment_id in ids}
        markers = await self._look_up_ids(list(payment_ids), None)
        return {
            payment_ids[payment_id]: decode_missed_date(marker.note)
            for payment_id, marker in markers.items()
        }

    async def _look_up_ids(
        self, ids: Sequence[bytes], account: AccountId | None
    ) -> dict[bytes, EarlierTransaction]:
        if ids and account is None and self.load_former_accounts is not None:
            try:
                recorded = await self.load_former_accounts()
            except OperationalError as error:
                return dict.fromkeys(ids, unknown_result(str(error)))
            self.former_accounts = sorted({*self.former_accounts, *recorded})
            self.load_former_accounts = None
        if account or not self.former_accounts:
            return await self._look_up_in_account(ids, account or self._wallet.account)
        payers = self._wallet.account, *self.former_accounts
        results = await asyncio.gather(*(self._look_up_in_account(ids, payer) for payer in payers))
        return {
            id_: min(uses, key=_rank_use)
            for id_ in ids
            if (uses := [result[id_] for result in results if id_ in result])
        }

    async def _look_up_in_account(
        self, ids: Sequence[bytes], account: AccountId
    ) -> dict[bytes, EarlierTransaction]:
        try:
            candidate_ids = sorted(await self._find_candidates(ids, account))
        except WalletError as error:  # a request for each id would only add to an overload
            return dict.fromkeys(ids, unknown_result(error.sentence))
        transactions: dict[bytes, EarlierTransaction] = {}
        for start in range(0, len(candidate_ids), CONCURRENT_LOOKUPS_MAX):
            batch = candidate_ids[start : start + CONCURRENT_LOOKUPS_MAX]
            results = await asyncio.gather(
                *(self._look_up_id(account, payment_id) for payment_id in batch)
            )
            for payment_id, result in zip(batch, results, strict=True):
                if isinstance(result, WalletError):
                    transactions[payment_id] = unknown_result(result.sentence)
                elif result is not None:
                    transactions[payment_id] = result
            outage = next((error for error in results if isinstance(error, Unreachable)), None)
            if outage:
                remaining_ids = candidate_ids[start + CONCURRENT_LOOKUPS_MAX :]
                return transactions | dict.fromkeys(remaining_ids, unknown_result(outage.sentence))
        return transactions

    async def _find_candidates(self, ids: Sequence[bytes], account: AccountId) -> set[bytes]:
        """Return the ids that need their own lookup. The others were never used."""
        used_ids = self._wallet.used_ids
        candidates, is_complete = await used_ids.find_candidates(account, ids, LOOKUP_TIMEOUT_S)
        if is_complete:
            return candidates

        def select_indexed_ids(snapshot: ReadSnapshot) -> set[bytes]:
            is_own = account in (self._wallet.account, *self.former_accounts)
            is_covered = is_own and not self._is_behind(snapshot)
            return select_possibly_used_ids(snapshot, account, ids) if is_covered else set(ids)

        try:
            return candidates | await self._books.run_query(select_indexed_ids)
        except Refused:
            return set(ids)

    def _is_behind(self, snapshot: ReadSnapshot) -> bool:
        """Return whether the database may lack a block whose ids the ledger no longer reserves."""
        wallet = self._wallet
        return wallet.now_ms() - snapshot.as_of.time_ms > wallet.terms.max_validity_ms // 2

    async def _look_up_id(
        self, account: AccountId, payment_id: bytes
    ) -> EarlierTransaction | WalletError | None:
        try:
            outcome = await self._wallet.used_ids.outcome_ever(
                account, PaymentId(payment_id), LOOKUP_TIMEOUT_S
            )
        except Archived as error:  # The id was used, so a lagging database proves nothing.
            indexed = await self._look_up_in_database(account, payment_id)
            return _combine_with_remembered_use(indexed, error)
        except WalletError as error:
            return error
        if not isinstance(outcome, NoOutcome):
            earlier = to_earlier_transaction(outcome, self._wallet.now_ms())
            decline = None if earlier.note else await self._wallet.explain_decline(outcome)
            return replace(earlier, verdict=bank_decline_status(decline)) if decline else earlier
        if outcome.word is Word.MEMBERS:
            return None
        # The listed books service ignores an accepted gap, whose blocks this database may have.
        indexed = await self._look_up_in_database(account, payment_id)
        return None if outcome.ever and indexed and indexed.is_unknown else indexed

    async def _look_up_in_database(
        self, account: AccountId, payment_id: bytes
    ) -> EarlierTransaction | None:
        try:
            return await self._books.run_query(self._find_in_books, account, payment_id)
        except Refused as error:
            return unknown_result(error.detail)

    def _find_in_books(
        self, snapshot: ReadSnapshot, account: AccountId, payment_id: bytes
    ) -> EarlierTransaction | None:
        """Look up the transaction that used a payment id in the bank's own index of the ledger (the
        books database).
        """
        usage = find_outcome_for_used_id(snapshot, account, payment_id)
        if usage is None:
            return EarlierTransaction(_BOOKS_BEHIND) if self._is_behind(snapshot) else None
        note = (usage.request or b"") if usage.payee == account else b""
        if usage.status == Status.SETTLED:
            verdict = Verdict(
                SETTLED, settled_ms=usage.time_ms, entry=str(decode_position(usage.position))
            )
        elif usage.status in (Status.HELD, Status.QUEUED):
            verdict = pending_status(BY_NUMBER.get(usage.reason))
        elif usage.status == Status.EXPIRED:
            verdict = expired_status(BY_NUMBER[usage.reason])
        else:
            verdict = decode_refusal_note(note) or ledger_rejection_status(BY_NUMBER[usage.reason])
        has_left_queue = BY_NUMBER.get(usage.reason) in _LEFT_QUEUE
        return EarlierTransaction(
            verdict,
            usage.payee,
            usage.asset,
            usage.amount_minor,
            note,
            has_left_queue=has_left_queue,
            commitment=usage.request or b"",
            fingerprint=usage.request or b"",
        )


def _combine_with_remembered_use(
    indexed: EarlierTransaction | None, error: Archived
) -> EarlierTransaction:
    """Return the result for an id whose block is pruned. The books may lack its last outcome."""
    unknown = unknown_result(error.sentence)
    use = error.use if isinstance(error, UsedBefore) else None
    if use is None or not (use.is_settled or use.has_failed):
        return indexed or unknown
    status = SETTLED if use.is_settled else REJECTED
    if indexed is not None and indexed.verdict.status in (status, SETTLED):
        return indexed
    return replace(unknown, remembered_status=status)


def _rank_use(earlier: EarlierTransaction) -> tuple[bool, bool]:
    """Sort the uses of an id so that a rejection counts only if no account may have paid."""
    return earlier.verdict.status != SETTLED, earlier.verdict.is_final


def unknown_result(reason: str) -> EarlierTransaction:
    """Return the result for an id whose use could not be determined."""
    return EarlierTransaction(Verdict(PENDING, None, reason))


def to_earlier_transaction(outcome: ReceiptOutcome, now_ms: int) -> EarlierTransaction:
    """Extract a transaction's status, payee and amount from its ledger receipt."""
    receipt = require_present(outcome.receipt, "the outcome has no receipt")
    transaction = decode(receipt.transaction)
    note = get_marker_note(transaction)
    verdict = decode_refusal_note(note) or status_for_outcome(outcome)
    moved_minor = moved_amount(receipt.outcome) if isinstance(outcome, Settled) else None
    payment = (
        None if isinstance(transaction, Seize) else extract_payment(transaction, {}, moved_minor)
    )
    if payment is None:
        return EarlierTransaction(verdict)
    interim = outcome if isinstance(outcome, Interim) else None
    earliest_ms = transaction.earliest_ms if isinstance(transaction, Instruction) else 0
    if interim is not None and interim.is_queued and earliest_ms <= now_ms:
        verdict = QUEUED
    has_left_queue = isinstance(outcome, Rejected | Expired) and outcome.reason in _LEFT_QUEUE
    return EarlierTransaction(
        verdict,
        payment.payee,
        payment.asset,
        payment.amount_minor,
        note,
        interim,
        has_left_queue,
        earliest_ms,
        commitment=get_payment_reference(transaction),
        fingerprint=transaction.payload_root,
        valid_until_ms=transaction.valid_until_ms,
    )


def status_for_outcome(outcome: ReceiptOutcome) -> Verdict:
    """Convert a ledger outcome to the ISO 20022 status to report to the sender."""
    match outcome:
        case Settled():
            receipt = outcome.receipt
            place = LedgerPosition(receipt.outcome.height, receipt.outcome.index)
            return Verdict(SETTLED, settled_ms=receipt.block.header.time_ms, entry=str(place))
        case Rejected():
            return ledger_rejection_status(outcome.reason)
        case Expired():
            return expired_status(outcome.reason)
        case Interim():
            return pending_status(outcome.reason)
