"""Scores, screens and monitors payments for nodes before the payments are ordered.

A payment's time is the requesting node's time, or the ledger time if that is later. The local wall
clock is never read. The HTTP endpoint is in `services.fraud.http`.
"""

import time
from collections.abc import Collection, Container, Mapping, Sequence
from typing import Final, TypeAlias

import structlog

from tallystick.network.proofs.payment_events import own_legs, signed_legs
from tallystick.network.wire.ids import TxDigest
from tallystick.network.wire.transactions import Instruction, Payment, Transfer
from tallystick.network.wire.transactions.codec import TRANSACTION
from tallystick.network.wire.transactions.instructions import Leg
from tallystick.node.core.events import CheckedBody
from tallystick.node.core.mempool.admission import BodyChecker
from tallystick.services.books.read_snapshot import Books
from tallystick.services.books.tables import id_end
from tallystick.services.fraud.attestations import PaymentResults, ScoreAttester
from tallystick.services.fraud.features import Features
from tallystick.services.fraud.monitoring.monitor import RuleMonitor
from tallystick.services.fraud.payment_record import (
    NO_LIMIT,
    UNSPECIFIED,
    ObservedPayment,
    PaymentResult,
)
from tallystick.services.fraud.payment_source import Payer, PaymentBatch, payers
from tallystick.services.fraud.prescored_payments import InFlightPayments
from tallystick.services.fraud.scorer import PaymentScorer, ScoredPayment
from tallystick.services.fraud.screening.bank_parties import PaymentToScreen
from tallystick.services.fraud.screening.screener import Screener, ScreeningResult

ANSWER_S: Final = 0.035
"""Time budget for one request, because nodes wait at most 50 ms. Payments not scored by then get no
score.
"""
SCORING_BATCH_SIZE: Final = 20
"""Number of payments scored between two deadline checks."""
PAYERS_MAX: Final = 500_000
"""Maximum number of payers whose bank and tier are cached."""

_Outgoing: TypeAlias = Transfer | Payment | Instruction

log = structlog.get_logger("fraud")


class ScoreRequestHandler:
    """Handles score requests from nodes and returns signed attestations."""

    def __init__(
        self,
        books: Books,
        watch: PaymentScorer,
        statements: ScoreAttester,
        monitor: RuleMonitor | None = None,
        screener: Screener | None = None,
    ) -> None:
        self._monitor, self._screener = monitor or RuleMonitor(), screener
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

    async def scores(
        self,
        raws: Sequence[bytes],
        now_ms: int,
        assess: bool = False,
        required: Collection[int] = (),
    ) -> list[bytes]:
        """Return signed attestations for as many of these payments as the time budget allows.

        With `assess`, each is an assessment, and otherwise a score. Payments whose payer is not yet
        in the books database are skipped. So are payments with an invalid signature, which would
        otherwise affect the scores of the payer's later payments. `required` is as in `Question`.
        """
        ends_s = time.monotonic() + ANSWER_S
        payments: list[tuple[bytes, _Outgoing]] = [
            (raw, each)
            for raw, each in zip(raws, map(TRANSACTION.decode, raws), strict=True)
            if isinstance(each, Transfer | Payment | Instruction)
            and (assess or isinstance(each, Payment))
        ]
        known = self._payers
        accounts = {account for _, each in payments for account in _accounts(each, assess)}
        if unknown := {each for each in accounts if each not in known}:
            known |= await self._books.ask(payers, unknown)
        found: list[bytes] = []
        required_raws = {raws[at] for at in required if 0 <= at < len(raws)}
        for at in range(0, len(payments), SCORING_BATCH_SIZE):
            verified = [
                (checked, each)
                for raw, each in payments[at : at + SCORING_BATCH_SIZE]
                if each.account in known
                and not known[each.account].is_foreign
                and isinstance(checked := self._checker.check(raw), CheckedBody)
            ]
            genuine = {body.digest: each for body, each in verified}
            needed = {body.digest for body, _ in verified if body.raw in required_raws}
            screened = await self._screen(genuine, known, now_ms, ends_s) if assess else None
            found += self._attest(genuine, known, now_ms, screened, needed)
            if time.monotonic() > ends_s:
                break
        return found

    def _ledger_time_ms(self, now_ms: int) -> int:
        return max(now_ms, self._time_ms, self._watch.memory.time_ms)

    async def _screen(
        self,
        payments: Mapping[TxDigest, _Outgoing],
        known: Mapping[bytes, Payer],
        now_ms: int,
        ends_s: float,
    ) -> Mapping[bytes, ScreeningResult]:
        """Screen the payments, including those with a cached attestation that may be outdated."""
        if self._screener is None:
            return {}
        now_ms, new = self._ledger_time_ms(now_ms), []
        for digest, each in payments.items():
            legs, bank = own_legs(each), known[each.account].bank
            asset, others = legs[0].asset, tuple(_accounts(each, True) - {each.account})
            amount_minor = sum(leg.amount_minor for leg in legs if leg.asset == asset)
            new.append(
                PaymentToScreen(digest, bank, each.account, each.id, others, asset, amount_minor)
            )
        return await self._screener.screen(new, now_ms, ends_s)

    def _attest(
        self,
        payments: Mapping[TxDigest, _Outgoing],
        known: Mapping[bytes, Payer],
        now_ms: int,
        screened: Mapping[bytes, ScreeningResult] | None,
        required: Container[TxDigest],
    ) -> list[bytes]:
        """Score the payments and sign their assessments, or only scores if `screened` is None.

        A payment with several legs gets the highest of their scores, and is held if any leg is.

        The ledger accepts one assessment per payment, and a payer can delay a payment after it was
        assessed. A `required` assessment therefore expires soon, which stops the delayed payment.
        Any other lasts until the payment's deadline, or the payer could wait for a hit to expire.
        """
        memory, now_ms = self._watch.memory, self._ledger_time_ms(now_ms)
        self._watch.settings.advance(memory.position)
        found: list[bytes] = []
        digests: list[TxDigest] = []
        held: set[TxDigest] = set()
        compared: list[tuple[ObservedPayment, Features]] = []
        for digest, each in payments.items():
            result = None if screened is None else screened.get(digest)
            if (
                said := self._statements.rescreened(each.account, digest, result, now_ms)
            ) is not None:
                found.append(said)
                continue
            for leg in own_legs(each):
                # Until a payment is ordered, its position is its index in `digests`.
                asked = self._observed(len(digests), digest, leg, known, now_ms)
                if screened is None:
                    features = self._ahead.features(asked)
                else:
                    features, is_held = self._monitor.assess(asked, self._ahead)
                    held.update([digest] if is_held else [])
                compared.append((asked, features))
            digests.append(digest)
        ascending = sorted(self._watch.scores(compared), key=lambda each: each.score)
        scores = {digests[each.payment.position]: each for each in ascending}
        for digest in digests:
            payer, scored = payments[digest].account, scores.get(digest)
            if screened is not None:
                verdict = digest in held if known[payer].bank in self._monitor.active else None
                until_ms, result = payments[digest].valid_until_ms, screened.get(digest)
                if digest in required:
                    until_ms = min(until_ms, now_ms + self._statements.lasts_ms)
                results = PaymentResults(digest, payer, scored, result, verdict, until_ms)
                if (scored, results.screened, verdict) != (None, None, None):
                    found.append(self._statements.attest_assessment(results, now_ms))
            elif scored is not None:
                found.append(self._statements.say(digest, scored))
            if scored is not None:
                log.debug("scored", payment=digest.hex(), score=scored.score, after=memory.position)
        return found

    def _observed(
        self, position: int, digest: TxDigest, leg: Leg, known: Mapping[bytes, Payer], now_ms: int
    ) -> ObservedPayment:
        bank, tier, _ = known[leg.debtor]
        payee = known.get(leg.creditor, Payer(UNSPECIFIED, UNSPECIFIED))
        asked = ObservedPayment(
            position, now_ms, leg.debtor, leg.creditor, leg.asset, leg.amount_minor,
            PaymentResult.WAITS, self._caps.get((leg.asset, tier), NO_LIMIT), bank, id_end(digest),
            payee_bank=payee.bank, tier=tier, payee_tier=payee.tier,
        )  # fmt: skip
        return self._watch.settings.current.apply(asked)


def _accounts(payment: _Outgoing, with_counterparties: bool) -> set[bytes]:
    """Return the payer's account, and optionally those of all other parties."""
    legs = signed_legs(payment)
    others = (account for leg in legs for account in (leg.debtor, leg.creditor))
    return {payment.account, *others} if with_counterparties else {payment.account}
