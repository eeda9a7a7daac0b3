"""Looks up which transaction has used a payment's id on the ledger.

The ledger gives an id to one transaction, so that transaction decides the payment's status. The
store cannot: it may have been restored from a backup, or have lost a message to an erasure. The
gateway therefore asks here before it pays, refuses, cancels or reports a payment.
"""

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.errors import Refused, present
from tallystick.network.wire.ids import AccountId, PaymentId
from tallystick.network.wire.reason_codes import BY_NUMBER
from tallystick.network.wire.transactions import MovesMoney
from tallystick.network.wire.transactions.codec import decode
from tallystick.services.books.cursor import Place, place_at
from tallystick.services.books.read_snapshot import Books, Look
from tallystick.services.iso.payment_lookup import use_of_id
from tallystick.services.iso.payment_status import (
    HELD,
    OPEN,
    REJECTED,
    SETTLED,
    TOO_LATE,
    Verdict,
    refusal_in,
    rejected,
)
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.marker_transactions import note_of
from tallystick.wallet.core.outcomes import Expired, Interim, ReceiptOutcome, Rejected, Settled
from tallystick.wallet.errors import Unreachable, WalletError
from tallystick.wallet.submission.used_ids import NoOutcome
from tallystick.wallet.submission.used_ids_bulk import perhaps_used

ASK_S: Final = 5.0
"""For so long the nodes are asked about one id."""
TOGETHER: Final = 16
"""Ids that are asked about at once, where each needs a question of its own."""

_BOOKS_BEHIND: Final = Verdict(
    OPEN, None, "Only the bank's books can tell whether this was paid before, and they are behind."
)


@dataclass(frozen=True, slots=True)
class Earlier:
    """The transaction that has used an id."""

    verdict: Verdict
    """Its status. PDNG also if it is unknown whether the id was used; the other fields are then
    empty."""
    payee: bytes | None = None
    asset: str | None = None
    amount_minor: int | None = None
    note: bytes = b""
    """The note, if the transaction is a marker (`wallet.core.marker_transactions`)."""

    @property
    def is_unknown(self) -> bool:
        """Whether the lookup failed, so that the id may or may not be used."""
        return not (self.verdict.is_final or self.verdict.is_held)


class PaidBefore:
    """Looks up ids with the token of one wallet."""

    def __init__(self, wallet: Wallet, books: Books) -> None:
        """`books`: the bank's own, which are asked where nodes have pruned their old blocks and the network names no books."""
        self._wallet = wallet
        self._books = books

    async def among(
        self, ids: Sequence[bytes], account: AccountId | None = None
    ) -> dict[bytes, Earlier]:
        """Return the transaction of each id that was used or may have been.

        All other ids were never used. `account` defaults to the wallet's own.
        """
        wallet = self._wallet
        account = account or wallet.account
        left = sorted(await perhaps_used(wallet.endpoints, wallet.checker, account, ids))
        found: dict[bytes, Earlier] = {}
        for at in range(0, len(left), TOGETHER):
            some = left[at : at + TOGETHER]
            ends = await asyncio.gather(*(self._one(account, id_) for id_ in some))
            for id_, end in zip(some, ends, strict=True):
                if end is not None:
                    found[id_] = unknown(end.sentence) if isinstance(end, WalletError) else end
            if silent := next((end for end in ends if isinstance(end, Unreachable)), None):
                return found | dict.fromkeys(left[at + TOGETHER :], unknown(silent.sentence))
        return found

    async def _one(self, account: AccountId, id_: bytes) -> Earlier | WalletError | None:
        try:
            found = await self._wallet.used_ids.outcome_ever(account, PaymentId(id_), ASK_S)
        except WalletError as error:
            return error
        if not isinstance(found, NoOutcome):
            return earlier_of(found)
        if found.ever:
            return None
        try:
            return await self._books.ask(self._booked, account, id_)
        except Refused:
            return Earlier(_BOOKS_BEHIND)

    def _booked(self, look: Look, account: AccountId, id_: bytes) -> Earlier | None:
        """Look the id up in the bank's books.

        They may lack only blocks so recent that the ledger still reserves their ids.
        """
        wallet = self._wallet
        use = use_of_id(look, account, id_)
        if use is None:
            behind_ms = wallet.now_ms() - look.as_of.time_ms
            is_behind = behind_ms > wallet.terms.max_validity_ms // 2
            return Earlier(_BOOKS_BEHIND) if is_behind else None
        note = (use.request or b"") if use.payee == account else b""
        if use.status == Status.SETTLED:
            verdict = Verdict(SETTLED, entry=str(place_at(use.position)))
        elif use.status in (Status.HELD, Status.QUEUED):
            verdict = HELD
        else:
            verdict = refusal_in(note) or rejected(BY_NUMBER[use.reason])
        return Earlier(verdict, use.payee, use.asset, use.amount_minor, note)


def unknown(why: str) -> Earlier:
    """Return the result for an id whose use could not be determined."""
    return Earlier(Verdict(OPEN, None, why))


def earlier_of(outcome: ReceiptOutcome) -> Earlier:
    """Describe the transaction of an outcome that has a receipt."""
    signed = decode(present(outcome.receipt, "an outcome has no receipt").transaction)
    note = note_of(signed)
    verdict = refusal_in(note) or verdict_on(outcome)
    if not isinstance(signed, MovesMoney):
        return Earlier(verdict)
    return Earlier(verdict, signed.creditor, signed.asset, signed.amount_minor, note)


def verdict_on(outcome: ReceiptOutcome) -> Verdict:
    """Return what an outcome means to who sent the message."""
    match outcome:
        case Settled():
            receipt = outcome.receipt
            place = Place(receipt.outcome.height, receipt.outcome.index)
            return Verdict(SETTLED, settled_ms=receipt.block.header.time_ms, entry=str(place))
        case Rejected():
            return rejected(outcome.reason)
        case Expired():
            return Verdict(REJECTED, TOO_LATE, outcome.reason.sentence)
        case Interim():
            return HELD
