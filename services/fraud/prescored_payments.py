"""Tracks payments that have been scored but have not yet reached the books service.

The books service lags slightly behind the ledger. Without this module, five simultaneous payments
would each be scored as the payer's first. A payer's earlier in-flight payments are therefore
treated as settled. They are kept out of the main `PaymentHistory`, which depends only on the
ledger.
"""

from dataclasses import dataclass, field
from typing import Final

from msgspec.structs import replace

from tallystick.common.bounded_cache import BoundedCache
from tallystick.services.fraud.account_profile import RECENT_PAYMENTS_MAX
from tallystick.services.fraud.features import Features, Inspector, PaymentHistory
from tallystick.services.fraud.payment_record import ObservedPayment, PaymentResult

PAYERS_MAX: Final = 20_000
"""Maximum number of payers with in-flight payments. The least recently active payer is evicted
first.
"""


@dataclass(slots=True)
class _PayerInFlight:
    """The in-flight payments of one payer in one asset."""

    payments: list[ObservedPayment] = field(default_factory=list)
    """The most recent `RECENT_PAYMENTS_MAX` payments."""
    history: PaymentHistory | None = None
    """The payer's history including these payments, or None if it must be rebuilt."""
    linked: tuple[bytes, ...] = ()
    """The keys from which `history` was copied. They differ between joint holders."""


class InFlightPayments:
    """Payments that nodes have submitted for scoring and that are not yet in the books database."""

    def __init__(self, history: PaymentHistory, lifetime_ms: int) -> None:
        """Create an empty tracker. `lifetime_ms` is how long a score is valid; a payment that is
        not ordered within that time is dropped.
        """
        self.history = history
        self._lifetime_ms = lifetime_ms
        self._payers: BoundedCache[tuple[bytes, str], _PayerInFlight] = BoundedCache(
            limit=PAYERS_MAX
        )

    def replace_history(self, history: PaymentHistory) -> None:
        """Count the same payments on top of another history."""
        self.history = history
        for in_flight in self._payers.values():
            in_flight.history = None

    def clear(self) -> None:
        """Forget all payments."""
        self._payers.clear()

    def compute_features(
        self, payment: ObservedPayment, inspect: Inspector | None = None
    ) -> Features:
        """Return the features of a payment that is not yet ordered, and include it in the features
        of the payer's later payments.

        `inspect` receives a history that is complete for the payer only.
        """
        key = payment.payer, payment.asset
        in_flight = self._payers.get_or_put(key, _PayerInFlight())
        # Drop expired payments and an earlier copy of this one. Node clocks may be wrong, so the
        # time difference counts in both directions.
        live_payments = [
            earlier_payment
            for earlier_payment in in_flight.payments
            if abs(earlier_payment.time_ms - payment.time_ms) <= self._lifetime_ms
            and earlier_payment.digest_end != payment.digest_end
        ]
        if len(live_payments) < len(in_flight.payments):
            in_flight.payments = live_payments
            in_flight.history = None
        if in_flight.payments:
            linked = payment.payer_party.linked if payment.payer_party else ()
            if in_flight.history is None or in_flight.linked != linked:
                in_flight.linked = linked
                in_flight.history = self.history.copy_history(payment.payer, payment, linked)
                for earlier_payment in in_flight.payments:
                    _record_as_settled(in_flight.history, earlier_payment)
            payment = replace(payment, time_ms=max(payment.time_ms, in_flight.history.time_ms))
            features = self.history.compute_features_with_history(in_flight.history, payment)
            if inspect is not None:
                inspect(in_flight.history, payment)
            _record_as_settled(in_flight.history, payment)
        else:
            # A payment that another instance assessed can be older than the history.
            payment = replace(payment, time_ms=max(payment.time_ms, self.history.time_ms))
            features = self.history.compute_customer_features(payment)
            if inspect is not None:
                inspect(self.history, payment)
        in_flight.payments = [*in_flight.payments, payment][-RECENT_PAYMENTS_MAX:]
        return features

    def mark_ordered(self, payment: ObservedPayment) -> None:
        """Stop tracking an in-flight payment once it has been read from the ledger, and invalidate
        the cached histories of its payer and payee.
        """
        if (payee_in_flight := self._payers.get((payment.payee, payment.asset))) is not None:
            payee_in_flight.history = None
        key = payment.payer, payment.asset
        if (in_flight := self._payers.get(key)) is not None:
            in_flight.history = None
            in_flight.payments = [
                pending
                for pending in in_flight.payments
                if pending.digest_end != payment.digest_end
            ]
            if not in_flight.payments:
                del self._payers[key]


def _record_as_settled(history: PaymentHistory, payment: ObservedPayment) -> None:
    time_ms = max(payment.time_ms, history.time_ms)
    history.record_payment(
        replace(
            payment, position=history.position + 1, time_ms=time_ms, result=PaymentResult.SETTLED
        )
    )
    history.remove_payee(payment)  # payee history is never read here and would pile up
