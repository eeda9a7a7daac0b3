"""Detects whether a call repeats an earlier payment with the same id, or resends the same bytes.

A repeated payment returns its original outcome, marked to show that this call paid nothing. This
module decides whether an outcome belongs to the same payment and whether it is safe to sign with an
id. `UsedIds` looks up whether an id was ever used.
"""

import logging
import math
import time
from contextlib import suppress
from typing import Final

from tallystick.common.errors import require_present
from tallystick.network.proofs.receipts import Receipt
from tallystick.network.wire.ids import AccountId, BodyId, PaymentId, TxDigest
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Transaction
from tallystick.network.wire.transactions.codec import decode, unknown_kind_number
from tallystick.wallet.core.held_error import Held
from tallystick.wallet.core.outcomes import (
    FinalOutcome,
    Interim,
    Proven,
    ReceiptOutcome,
    Reference,
    mark_as_earlier_attempt,
)
from tallystick.wallet.core.tx_builder import has_same_intent
from tallystick.wallet.errors import NotSent, OutcomeUnknown, WalletError
from tallystick.wallet.reads.node_reader import Reader
from tallystick.wallet.submission.used_ids import NoOutcome, UsedBefore, UsedIds
from tallystick.wallet.verification.response_checks import Checker

log = logging.getLogger("tallystick.wallet")

HEIGHT_CACHE_S: Final = 5.0
"""Seconds for which the ledger height is cached."""

HEIGHT_WAIT_S: Final = 0.5
"""Seconds to wait for the current ledger height before continuing without it."""

ID_LOOKUP_TIMEOUT_S: Final = 2.0
"""Timeout in seconds for finding the transaction that consumed an id, after ID_TAKEN."""

_OTHER_PAYMENT: Final = "this id was used for another payment, so nothing was sent"

ID_TAKEN_HINT: Final = (
    "Do not pay again with a new id: this payment may have settled under the old one. Contact "
    "your bank, or use a token that can read the account's receipts."
)


class IdempotencyCheck:
    """Looks up earlier payments with the same idempotency key, for one wallet."""

    def __init__(self, reader: Reader, checker: Checker, used_ids: UsedIds) -> None:
        self._reader = reader
        self._checker = checker
        self._used_ids = used_ids
        self._max_validity_ms = checker.genesis.parameters.max_validity_ms
        self._height = 0
        self._height_fetched_s = -math.inf
        self._has_warned = False

    async def known_height(self) -> int:
        """Return a height that the ledger has already reached. Anything settled up to that height
        predates the current call.
        """
        if time.monotonic() - self._height_fetched_s > HEIGHT_CACHE_S:
            self._height = await self._reader.height(HEIGHT_WAIT_S)
            self._height_fetched_s = time.monotonic()
        return max(self._height, self._checker.height)

    async def check_before_signing(
        self, transaction: Transaction, timeout_s: float | None
    ) -> FinalOutcome | None:
        """Check before signing whether the same payment was ever made under this id. Return its
        outcome if so, or None if it is safe to sign the transaction with its current deadline.

        Raises:
            NotSent: With ID_TAKEN, if a different payment used the id so long ago that the ledger
                would accept it again.
            OutcomeUnknown: The earlier payment is held.
            WalletError: See `UsedIds.outcome_ever`.
        """
        try:
            earlier_outcome = await self._used_ids.outcome_ever(
                transaction.account, transaction.id, timeout_s
            )
        except UsedBefore as error:
            use = error.use
            if use is not None and use.differs_from(transaction):
                message = f"{_OTHER_PAYMENT}: see block {use.height}"
                raise NotSent(RejectReason.ID_TAKEN, message) from None
            if use is not None and not (use.is_settled or use.has_failed):  # it may be pending
                raise _build_unknown_error(transaction) from None
            raise
        if isinstance(earlier_outcome, NoOutcome):
            if not earlier_outcome.ever:
                self._warn_of_unchecked_history()
            return None
        if _is_same_payment(transaction, earlier_outcome):
            return _as_earlier_outcome(earlier_outcome)
        used_at_ms = _require_receipt(earlier_outcome).block.header.time_ms
        if transaction.valid_until_ms < used_at_ms + 2 * self._max_validity_ms:
            # The ledger still reserves the id and will reject this transaction with a receipt.
            return None
        raise NotSent(RejectReason.ID_TAKEN, f"{_OTHER_PAYMENT}: {earlier_outcome}")

    def _warn_of_unchecked_history(self) -> None:
        """Log once per wallet, unless the caller checks its own history, as the gateway does."""
        if self._has_warned or self._used_ids.has_own_history:
            return
        self._has_warned = True
        log.warning(
            "The wallet cannot look up this account's old payment ids, so after two days it "
            "relies on one node to refuse a retry, and cannot report the earlier outcome. Use a "
            "token with read:own, or read:accounts for this account. If yours has either, list a "
            "books service in network.json."
        )

    async def outcome(self, transaction: Transaction) -> FinalOutcome | None:
        """Return the outcome of an earlier payment with the same id and details as this
        transaction, or None if none is found.

        Raise `OutcomeUnknown` while that payment is held for manual review.
        """
        earlier = await self._fetch_outcome_by_id(transaction.account, transaction.id)
        return (
            _as_earlier_outcome(earlier)
            if earlier is not None and _is_same_payment(transaction, earlier)
            else None
        )

    async def resolve_id_taken(self, transaction: Transaction) -> FinalOutcome | None:
        """For a transaction rejected because its id was already used (ID_TAKEN), return the outcome
        of the payment that used the id. Return None if that was a different payment.

        Raises `OutcomeUnknown` while that payment is held for manual review.

        Also raises `OutcomeUnknown` if the transaction that consumed the id cannot be found. It may
        be this same payment, and a caller who is told "rejected" would pay again.
        """
        account, payment_id = transaction.account, transaction.id
        earlier_outcome = await self._fetch_outcome_by_id(account, payment_id)
        if earlier_outcome is None:
            raise _build_unknown_error(transaction)
        return (
            _as_earlier_outcome(earlier_outcome)
            if _is_same_payment(transaction, earlier_outcome)
            else None
        )

    async def _fetch_outcome_by_id(
        self, account: AccountId, id_: PaymentId
    ) -> ReceiptOutcome | None:
        """Return the verified outcome of the transaction that consumed the id, or None if it cannot
        be retrieved.
        """
        with suppress(WalletError):
            earlier = await self._reader.resolve(account, id_, None)
            return earlier if isinstance(earlier, Proven) else None
        with suppress(WalletError):
            outcome = await self._used_ids.outcome_ever(account, id_, ID_LOOKUP_TIMEOUT_S)
            return None if isinstance(outcome, NoOutcome) else outcome
        return None


def _build_unknown_error(transaction: Transaction) -> OutcomeUnknown:
    reference = Reference(transaction.account, transaction.id, TxDigest(b""), BodyId(b""))
    message = "This id was used before, but the transaction that used it could not be retrieved."
    return OutcomeUnknown(message, reference, hint=ID_TAKEN_HINT)


def _require_receipt(outcome: ReceiptOutcome) -> Receipt:
    return require_present(outcome.receipt, "a looked-up outcome has no receipt")


def _is_same_payment(transaction: Transaction, outcome: ReceiptOutcome) -> bool:
    """Return whether the outcome belongs to the same payment as `transaction`, ignoring
    deadlines.
    """
    raw = _require_receipt(outcome).transaction
    return unknown_kind_number(raw) is None and has_same_intent(transaction, decode(raw))


def _as_earlier_outcome(earlier: ReceiptOutcome) -> FinalOutcome:
    """Return an earlier payment's outcome, flagged to show that the current call paid nothing.
    Raise `Held` if that payment is still held for manual review.
    """
    if isinstance(earlier, Interim):
        raise Held(earlier, "An earlier payment with this id is not final")
    return mark_as_earlier_attempt(earlier)
