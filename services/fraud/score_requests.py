"""Scores, screens and monitors payments for nodes before the payments are ordered.

A payment's time is the requesting node's time, or the ledger time if that is later. The local wall
clock is never read. Requests come from `validator_polling` and from `http`.
"""

import asyncio
import math
import time
from collections.abc import Awaitable, Callable, Collection, Container, Mapping, Sequence
from contextlib import suppress
from typing import Final, TypeAlias

import structlog

from tallystick.network.proofs.payment_events import own_legs, signed_legs
from tallystick.network.wire.errors import OperationalError
from tallystick.network.wire.ids import TxDigest
from tallystick.network.wire.transactions import Instruction, Payment, Transfer
from tallystick.network.wire.transactions.codec import TRANSACTION
from tallystick.network.wire.transactions.instructions import Leg
from tallystick.node.core.events import CheckedBody
from tallystick.node.core.mempool.admission import BodyChecker
from tallystick.services.books.database.read_snapshot import Books
from tallystick.services.books.database.tables import id_suffix
from tallystick.services.fraud.attestations import PaymentResults, ScoreAttester
from tallystick.services.fraud.features import Features
from tallystick.services.fraud.monitoring.monitor import RuleMonitor
from tallystick.services.fraud.payment_record import (
    NO_LIMIT,
    UNSPECIFIED,
    ObservedPayment,
    PaymentResult,
)
from tallystick.services.fraud.payment_source import Payer, PaymentBatch, fetch_payers
from tallystick.services.fraud.prescored_payments import InFlightPayments
from tallystick.services.fraud.scorer import PaymentScorer, ScoredPayment
from tallystick.services.fraud.screening.bank_parties import PaymentToScreen
from tallystick.services.fraud.screening.party_names import CertifiedName
from tallystick.services.fraud.screening.screener import Screener, ScreeningResult
from tallystick.wallet.core.payee_credential import PayeeCredential

TIME_BUDGET_S: Final = 0.035
"""Time budget for a request that does not state its wait. Earlier releases wait at least 50 ms."""
WAIT_SHARE: Final = 0.8
"""The part of a node's wait that is spent on its request. The response needs the rest."""
SLICE_SIZE_MIN: Final = 20
SLICE_SIZE_MAX: Final = 100
"""Bounds on the number of payments between two deadline checks. They share their database reads."""
NEW_PAYER_WAIT_S: Final = 2.0
"""How long a batch waits for the books to index a payer's account, which was just opened."""
NEW_PAYER_POLL_S: Final = 0.05
BOOKS_LAG_MS_MAX: Final = 30_000
"""Books that are further behind count as down, and no batch waits for them."""
PAYERS_MAX: Final = 500_000
"""Maximum number of payers whose bank and tier are cached."""

_Outgoing: TypeAlias = Transfer | Payment | Instruction
CredentialVerifier: TypeAlias = Callable[[str, int], Awaitable[PayeeCredential | None]]
"""Returns the payee credential with this text if it is valid at this time in ms, or else None."""

log = structlog.get_logger("fraud")


class ScoreRequestHandler:
    """Handles score requests from nodes and returns signed attestations."""

    def __init__(
        self,
        books: Books,
        scorer: PaymentScorer,
        attester: ScoreAttester,
        monitor: RuleMonitor | None = None,
        screener: Screener | None = None,
        verify_credential: CredentialVerifier | None = None,
    ) -> None:
        self._verify_credential = verify_credential
        self._monitor = monitor or RuleMonitor()
        self._screener = screener
        self._books, self._scorer, self._attester = books, scorer, attester
        self._checker = BodyChecker(books.genesis)
        self._in_flight = InFlightPayments(scorer.memory, attester.validity_ms)
        self._payers: dict[bytes, Payer] = {}
        self._caps: Mapping[tuple[str, int], int] = {}
        self._accounts_changed = self._time_ms = 0

    def update_from_block(self, batch: PaymentBatch) -> None:
        """Update the ledger time and limits from the latest block, and clear the payer cache if
        accounts have changed.
        """
        if batch.changed != self._accounts_changed or len(self._payers) > PAYERS_MAX:
            self._payers = {}
        self._caps, self._accounts_changed, self._time_ms = (
            batch.caps,
            batch.changed,
            batch.as_of.time_ms,
        )

    def mark_ordered(self, payment: ObservedPayment) -> ScoredPayment | None:
        """Record that a payment was ordered, and return the score that was signed for it, if
        any.
        """
        self._in_flight.mark_ordered(payment)
        return self._attester.signed(payment) if payment.went.is_new else None

    def was_clear(self, payment: ObservedPayment) -> bool:
        """Return whether this service screened an ordered payment and found no hit."""
        return self._attester.was_clear(payment)

    async def scores(
        self,
        raw_transactions: Sequence[bytes],
        now_ms: int,
        assess: bool = False,
        required: Collection[int] = (),
        budget_s: float = 0,
        payee_credentials: Mapping[int, str] | None = None,
    ) -> list[bytes]:
        """Return signed attestations for as many of these payments as the time budget allows.

        With `assess`, each is an assessment, and otherwise a score. Payments whose payer is not yet
        in the books database are skipped. So are payments with an invalid signature, which would
        otherwise affect the scores of the payer's later payments. `required` and
        `payee_credentials` are as in `Question`.
        """
        budget_s = budget_s or TIME_BUDGET_S
        deadline_s = time.monotonic() + budget_s
        slice_size = choose_slice_size(budget_s)
        payments: list[tuple[bytes, _Outgoing]] = [
            (raw, transaction)
            for raw, transaction in zip(
                raw_transactions, map(TRANSACTION.decode, raw_transactions), strict=True
            )
            if isinstance(transaction, Transfer | Payment | Instruction)
            and (assess or isinstance(transaction, Payment))
        ]
        account_info = self._payers
        accounts = {
            account for _, payment in payments for account in _collect_accounts(payment, assess)
        }
        if unknown := {account_id for account_id in accounts if account_id not in account_info}:
            account_info |= await self._books.ask(fetch_payers, unknown)
        if budget_s == math.inf:
            payers = {bytes(payment.account) for _, payment in payments}
            await self._wait_for_new_payers(payers, accounts, account_info, now_ms)
        attestations: list[bytes] = []
        required_raws = {
            raw_transactions[index] for index in required if 0 <= index < len(raw_transactions)
        }
        credential_by_raw = {
            raw: payee_credentials[index]
            for index, raw in enumerate(raw_transactions)
            if payee_credentials and index in payee_credentials
        }
        for start in range(0, len(payments), slice_size):
            verified = [
                (checked, payment)
                for raw, payment in payments[start : start + slice_size]
                if payment.account in account_info
                and not account_info[payment.account].is_foreign
                and isinstance(checked := self._checker.check(raw), CheckedBody)
            ]
            by_digest = {body.digest: payment for body, payment in verified}
            required_digests = {body.digest for body, _ in verified if body.raw in required_raws}
            credentials = {
                body.digest: credential_by_raw[body.raw]
                for body, _ in verified
                if body.raw in credential_by_raw
            }
            screened = (
                await self._screen_payments(
                    by_digest, credentials, account_info, now_ms, deadline_s
                )
                if assess
                else None
            )
            drafts = self._attest_payments(
                by_digest, account_info, now_ms, screened, required_digests
            )
            attestations += await self._attester.complete_signatures(drafts)
            if time.monotonic() > deadline_s:
                break
        return attestations

    async def _wait_for_new_payers(
        self,
        payers: set[bytes],
        accounts: set[bytes],
        account_info: dict[bytes, Payer],
        now_ms: int,
    ) -> None:
        """Add `accounts` to `account_info` until it has all `payers`, or the books take too long.

        The node has checked that the payers exist. A payer without a record would get no result,
        and could be declined only because the books are a block behind.
        """
        deadline_s = time.monotonic() + NEW_PAYER_WAIT_S
        while any(payer not in account_info for payer in payers) and time.monotonic() < deadline_s:
            indexed_ms = await self._books.ask(lambda snapshot: snapshot.as_of.time_ms)
            unknown = {account for account in accounts if account not in account_info}
            account_info |= await self._books.ask(fetch_payers, unknown)
            if not 0 < now_ms - indexed_ms < BOOKS_LAG_MS_MAX:
                return
            await asyncio.sleep(NEW_PAYER_POLL_S)

    def _ledger_time_ms(self, now_ms: int) -> int:
        return max(now_ms, self._time_ms, self._scorer.memory.time_ms)

    async def _screen_payments(
        self,
        payments: Mapping[TxDigest, _Outgoing],
        credentials: Mapping[TxDigest, str],
        account_info: Mapping[bytes, Payer],
        now_ms: int,
        deadline_s: float,
    ) -> Mapping[bytes, ScreeningResult]:
        """Screen the payments, including those with a cached attestation that may be outdated."""
        if self._screener is None:
            return {}
        now_ms = self._ledger_time_ms(now_ms)
        to_screen = []
        for digest, payment in payments.items():
            legs = own_legs(payment)
            bank = account_info[payment.account].bank
            asset = legs[0].asset
            counterparties = tuple(_collect_accounts(payment, True) - {payment.account})
            amount_minor = sum(leg.amount_minor for leg in legs if leg.asset == asset)
            to_screen.append(
                PaymentToScreen(
                    digest, bank, payment.account, payment.id, counterparties, asset, amount_minor
                )
            )
        if deadline_s == math.inf:
            with suppress(OperationalError):  # `screen` reports a database that fails.
                await self._screener.load_changed_lists()
        names = await self._verify_names(payments, credentials, now_ms)
        return await self._screener.screen(to_screen, now_ms, deadline_s, names)

    async def _verify_names(
        self,
        payments: Mapping[TxDigest, _Outgoing],
        credentials: Mapping[TxDigest, str],
        now_ms: int,
    ) -> dict[bytes, CertifiedName]:
        """Return the name in each payment's payee credential, unless the credential is invalid."""
        if self._verify_credential is None or not (texts := list(set(credentials.values()))):
            return {}
        results = await asyncio.gather(*(self._verify_credential(text, now_ms) for text in texts))
        verified = dict(zip(texts, results, strict=True))
        names = dict[bytes, CertifiedName]()
        for digest, text in credentials.items():
            if (credential := verified[text]) is not None:
                payment = payments[digest]
                until_ms = 0 if isinstance(payment, Transfer) else payment.valid_until_ms
                names[digest] = CertifiedName(
                    credential.account, credential.bank, credential.name, until_ms
                )
        return names

    def _attest_payments(
        self,
        payments: Mapping[TxDigest, _Outgoing],
        account_info: Mapping[bytes, Payer],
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
        history = self._scorer.memory
        now_ms = self._ledger_time_ms(now_ms)
        self._scorer.settings.advance(history.position)
        attestations: list[bytes] = []
        digests: list[TxDigest] = []
        held: set[TxDigest] = set()
        with_features: list[tuple[ObservedPayment, Features]] = []
        for digest, payment in payments.items():
            result = None if screened is None else screened.get(digest)
            if (
                attestation := self._attester.get_rescreened_attestation(
                    payment.account, digest, result, now_ms
                )
            ) is not None:
                attestations.append(attestation)
                continue
            for leg in own_legs(payment):
                # Until a payment is ordered, its position is its index in `digests`.
                observed = self._build_observed_payment(
                    len(digests), digest, leg, account_info, now_ms
                )
                if screened is None:
                    features = self._in_flight.compute_features(observed)
                else:
                    features, is_held = self._monitor.assess_payment(observed, self._in_flight)
                    held.update([digest] if is_held else [])
                with_features.append((observed, features))
            digests.append(digest)
        ascending = sorted(self._scorer.score_batch(with_features), key=lambda item: item.score)
        scores = {digests[item.payment.position]: item for item in ascending}
        for digest in digests:
            payer = payments[digest].account
            scored = scores.get(digest)
            if screened is not None:
                verdict = (
                    digest in held if account_info[payer].bank in self._monitor.active else None
                )
                until_ms = payments[digest].valid_until_ms
                result = screened.get(digest)
                if digest in required:
                    until_ms = min(until_ms, now_ms + self._attester.validity_ms)
                results = PaymentResults(digest, payer, scored, result, verdict, until_ms)
                if (scored, results.screened, verdict) != (None, None, None):
                    attestations.append(self._attester.attest_assessment(results, now_ms))
            elif scored is not None:
                attestations.append(self._attester.attest_score(digest, scored))
            if scored is not None:
                log.debug(
                    "scored", payment=digest.hex(), score=scored.score, after=history.position
                )
        return attestations

    def _build_observed_payment(
        self,
        position: int,
        digest: TxDigest,
        leg: Leg,
        account_info: Mapping[bytes, Payer],
        now_ms: int,
    ) -> ObservedPayment:
        bank, tier, _ = account_info[leg.debtor]
        payee = account_info.get(leg.creditor, Payer(UNSPECIFIED, UNSPECIFIED))
        observed = ObservedPayment(
            position,
            now_ms,
            leg.debtor,
            leg.creditor,
            leg.asset,
            leg.amount_minor,
            PaymentResult.WAITS,
            self._caps.get((leg.asset, tier), NO_LIMIT),
            bank,
            id_suffix(digest),
            payee_bank=payee.bank,
            tier=tier,
            payee_tier=payee.tier,
        )
        return self._scorer.settings.current.apply(observed)


def choose_slice_size(budget_s: float) -> int:
    """Return how many payments to handle between two deadline checks, at about 1 ms each."""
    return int(max(SLICE_SIZE_MIN, min(SLICE_SIZE_MAX, budget_s * 500)))


def _collect_accounts(payment: _Outgoing, with_counterparties: bool) -> set[bytes]:
    """Return the payer's account, and optionally those of all other parties."""
    legs = signed_legs(payment)
    party_accounts = (account for leg in legs for account in (leg.debtor, leg.creditor))
    return {payment.account, *party_accounts} if with_counterparties else {payment.account}
