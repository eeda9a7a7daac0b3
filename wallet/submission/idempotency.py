"""Finds out whether a call repeats an earlier one: the same payment under the same id, or the same bytes.

A payment that is repeated is answered by its first outcome, and the outcome says that this call paid nothing. Decided here: which outcome
is the same payment's, and when an id may be signed under. Not here: whether an id was ever used (`submission.used_ids`).
"""

import math
import time
from contextlib import suppress
from typing import Final

from tallystick.network.proofs.receipts import Receipt
from tallystick.network.wire.errors import present
from tallystick.network.wire.ids import AccountId, BodyId, PaymentId, TxDigest
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Transaction
from tallystick.network.wire.transactions.codec import decode, later_kind
from tallystick.wallet.core.held_error import Held
from tallystick.wallet.core.outcomes import (
    FinalOutcome,
    Interim,
    Proven,
    ReceiptOutcome,
    Reference,
    before,
)
from tallystick.wallet.core.tx_builder import same_intent
from tallystick.wallet.errors import NotSent, OutcomeUnknown, WalletError
from tallystick.wallet.reads.node_reader import Reader
from tallystick.wallet.submission.used_ids import NoOutcome, UsedIds
from tallystick.wallet.verification.response_checks import Checker

HEIGHT_KNOWN_S: Final = 5.0
"""How long the newest height that the wallet knows is used without asking again."""

HEIGHT_WAIT_S: Final = 0.5
"""How long to wait for a newer height; without an answer the wallet goes on."""

TAKER_WAIT_S: Final = 2.0
"""How long to ask what took an id, once the ledger has said that it was taken."""

TAKER_HINT: Final = (
    "Do not pay again under a new id: this payment may have settled under the old one. Ask your bank, or use a token that reads the"
    " account's receipts."
)


class Earlier:
    """Looks up earlier payments for one wallet."""

    def __init__(self, reader: Reader, checker: Checker, used: UsedIds) -> None:
        self._reader = reader
        self._checker = checker
        self._used = used
        self._max_validity_ms = checker.genesis.parameters.max_validity_ms
        self._height = 0
        self._asked_s = -math.inf

    async def height(self) -> int:
        """A height that the ledger has reached already. What settled up to it had settled before the present call."""
        if time.monotonic() - self._asked_s > HEIGHT_KNOWN_S:
            self._height = await self._reader.height(HEIGHT_WAIT_S)
            self._asked_s = time.monotonic()
        return max(self._height, self._checker.height)

    async def before_signing(
        self, transaction: Transaction, timeout_s: float | None
    ) -> FinalOutcome | None:
        """The outcome that the same payment has had already, however long ago. None: sign it, with the deadline that it has.

        Raises `NotSent` with ID_TAKEN if another payment used the id so long ago that the ledger would take it again, `OutcomeUnknown`
        while the earlier payment waits, and the errors of `UsedIds.outcome_ever`.
        """
        first = await self._used.outcome_ever(transaction.account, transaction.id, timeout_s)
        if isinstance(first, NoOutcome):
            return None
        if _is_of(transaction, first):
            return _ended(first)
        taken_ms = _receipt(first).block.header.time_ms
        if transaction.valid_until_ms < taken_ms + 2 * self._max_validity_ms:
            return None  # the ledger still keeps the id, and rejects this one with a receipt
        detail = f"this id was used for another payment, and nothing was sent: {first}"
        raise NotSent(RejectReason.ID_TAKEN, detail)

    async def outcome(self, transaction: Transaction) -> FinalOutcome | None:
        """The outcome of the transaction that took the id, if it is the same payment; None if it is another one, or nobody can tell.
        `OutcomeUnknown` while it waits."""
        first = await self._taker(transaction.account, transaction.id)
        return _ended(first) if first is not None and _is_of(transaction, first) else None

    async def outcome_of_taker(self, transaction: Transaction) -> FinalOutcome | None:
        """As `outcome`, for a transaction that was rejected with ID_TAKEN. `OutcomeUnknown` also if nobody can tell what took the id: it may
        be this very payment, and whoever hears "rejected" pays again."""
        account, id_ = transaction.account, transaction.id
        first = await self._taker(account, id_)
        if first is None:
            unnamed = Reference(account, id_, TxDigest(b""), BodyId(b""))
            sentence = "This id was used before, and nobody who answers shows what for."
            raise OutcomeUnknown(sentence, unnamed, hint=TAKER_HINT)
        return _ended(first) if _is_of(transaction, first) else None

    async def _taker(self, account: AccountId, id_: PaymentId) -> ReceiptOutcome | None:
        """The proven outcome of whatever took the id; None if nobody shows it."""
        with suppress(WalletError):
            first = await self._reader.resolve(account, id_, None)
            return first if isinstance(first, Proven) else None
        with suppress(WalletError):
            found = await self._used.outcome_ever(account, id_, TAKER_WAIT_S)
            return None if isinstance(found, NoOutcome) else found
        return None


def _receipt(outcome: ReceiptOutcome) -> Receipt:
    return present(outcome.receipt, "an outcome that was looked up, without its receipt")


def _is_of(transaction: Transaction, outcome: ReceiptOutcome) -> bool:
    """Whether the outcome is that of the same payment; deadlines may differ."""
    raw = _receipt(outcome).transaction
    return later_kind(raw) is None and same_intent(transaction, decode(raw))


def _ended(first: ReceiptOutcome) -> FinalOutcome:
    """The earlier outcome, marked as one. `OutcomeUnknown` while the payment waits."""
    if isinstance(first, Interim):
        raise Held(first, "Paid before under this id")
    return before(first)
