"""Scores payments for nodes before the payments are ordered.

A payment's time is the requesting node's time, or the ledger time if that is later. The local wall
clock is never read. The HTTP endpoint is in `services.fraud.http`.
"""

import time
from collections.abc import Mapping, Sequence
from typing import Final

import structlog

from tallystick.network.wire.ids import TxDigest
from tallystick.network.wire.transactions import Payment
from tallystick.network.wire.transactions.codec import TRANSACTION
from tallystick.node.core.events import CheckedBody
from tallystick.node.core.mempool.admission import BodyChecker
from tallystick.services.books.read_snapshot import Books
from tallystick.services.books.tables import id_end
from tallystick.services.fraud.attestations import ScoreAttester
from tallystick.services.fraud.features import Features
from tallystick.services.fraud.payment_record import NO_LIMIT, ObservedPayment, PaymentResult
from tallystick.services.fraud.payment_source import Payer, PaymentBatch, payers
from tallystick.services.fraud.prescored_payments import InFlightPayments
from tallystick.services.fraud.scorer import PaymentScorer, ScoredPayment

ANSWER_S: Final = 0.035
"""Time budget for one request, because nodes wait at most 50 ms. Payments not scored by then get no
score.
"""
SCORING_BATCH_SIZE: Final = 20
"""Number of payments scored between two deadline checks."""
PAYERS_MAX: Final = 500_000
"""Maximum number of payers whose bank and tier are cached."""

log = structlog.get_logger("fraud")


class ScoreRequestHandler:
    """Handles score requests from nodes and returns signed attestations."""

    def __init__(self, books: Books, watch: PaymentScorer, statements: ScoreAttester) -> None:
        self._books, self._watch, self._statements = books, watch, statements
        self._checker = BodyChecker(books.genesis)
        self._ahead = InFlightPayments(watch.memory, statements.lasts_ms)
        self._payers: dict[bytes, Payer] = {}
        self._caps: Mapping[tuple[str, int], int] = {}
        self._changed = self._time_ms = 0

    def update_from_block(self, read: PaymentBatch) -> None:
        """Update the ledger time and limits from the latest block, and clear the payer cache if
        accounts have changed.
        """
        if read.changed != self._changed or len(self._payers) > PAYERS_MAX:
            self._payers = {}
        self._caps, self._changed, self._time_ms = read.caps, read.changed, read.as_of.time_ms

    def ordered(self, payment: ObservedPayment) -> ScoredPayment | None:
        """Record that a payment was ordered, and return the score that was signed for it, if
        any.
        """
        self._ahead.ordered(payment)
        return self._statements.signed(payment) if payment.went.is_new else None

    async def scores(self, raws: Sequence[bytes], now_ms: int) -> list[bytes]:
        """Return signed score attestations for as many of these payments as the time budget allows.

        Payments whose payer is not yet in the books database are skipped. So are payments with an
        invalid signature, which would otherwise affect the scores of the payer's later payments.
        """
        ends_s = time.monotonic() + ANSWER_S
        asked = zip(raws, map(TRANSACTION.decode, raws), strict=True)
        payments = [(raw, each) for raw, each in asked if isinstance(each, Payment)]
        known = self._payers
        if unknown := {each.account for _, each in payments if each.account not in known}:
            known |= await self._books.ask(payers, unknown)
        found: list[bytes] = []
        for at in range(0, len(payments), SCORING_BATCH_SIZE):
            genuine = {
                checked.digest: each
                for raw, each in payments[at : at + SCORING_BATCH_SIZE]
                if each.account in known
                and isinstance(checked := self._checker.check(raw), CheckedBody)
            }
            found += self._said(genuine, known, now_ms)
            if time.monotonic() > ends_s:
                break
        return found

    def _said(
        self, payments: Mapping[TxDigest, Payment], known: Mapping[bytes, Payer], now_ms: int
    ) -> list[bytes]:
        memory = self._watch.memory
        now_ms = max(now_ms, self._time_ms, memory.time_ms)
        self._watch.settings.advance(memory.position)
        found: list[bytes] = []
        digests: list[TxDigest] = []
        compared: list[tuple[ObservedPayment, Features]] = []
        for digest, each in payments.items():
            if (said := self._statements.said(each.account, digest, now_ms)) is not None:
                found.append(said)
                continue
            bank, tier = known[each.account]
            asked = ObservedPayment(
                len(digests), now_ms, each.account, each.creditor, each.asset, each.amount_minor,
                PaymentResult.WAITS, self._caps.get((each.asset, tier), NO_LIMIT), bank, id_end(digest),
            )  # fmt: skip
            asked = self._watch.settings.current.apply(asked)
            digests.append(digest)  # until it is ordered, its position is this index
            compared.append((asked, self._ahead.features(asked)))
        for scored in self._watch.scores(compared):
            digest = digests[scored.payment.position]
            found.append(self._statements.say(digest, scored))
            log.debug("scored", payment=digest.hex(), score=scored.score, after=memory.position)
        return found
