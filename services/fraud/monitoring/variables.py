"""The variables that a monitoring rule can test, derived from the fraud model's account history.

Every variable describes the bank's own customer: the payer of an outgoing payment, or the payee of
an incoming one. None describes the counterparty's payments with others. An alert therefore reveals
nothing about another bank's customer, and a backtest on the bank's own export sees the same values
as the live service.

Totals and counts include the current payment. Windows are built from hourly and daily totals, so
they can reach up to one hour or one day further back than their names say.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, Literal

from tallystick.common.time_units import DAY_MS
from tallystick.services.fraud.account_profile import (
    COUNTERPARTIES_MAX,
    DAYS,
    RECENT_PAYMENTS_MAX,
    AccountActivity,
    Bucket,
    Counterparties,
)
from tallystick.services.fraud.features import (
    HISTORY_EXPIRY_MS,
    PERCENT_MAX,
    UNKNOWN,
    WEEK_MS,
    Features,
    PaymentHistory,
)
from tallystick.services.fraud.monitoring.quantities import Unit
from tallystick.services.fraud.payment_record import NO_THRESHOLD, ObservedPayment

Direction = Literal["outgoing", "incoming"]


class Observation:
    """A payment as one of its two banks sees it. Valid only until the history changes."""

    __slots__ = (
        "_features",
        "accounts",
        "activity",
        "counterparty",
        "customer",
        "direction",
        "full_history",
        "history",
        "party",
        "payment",
    )

    def __init__(
        self, history: PaymentHistory, payment: ObservedPayment, direction: Direction
    ) -> None:
        """`history` is kept by party, and must not contain the payment yet."""
        self.direction = direction
        self.accounts = payment.payer, payment.payee
        self.party = payment.payer_party if self.is_outgoing else payment.payee_party
        self.payment = payment = payment.between_parties()
        parties = payment.payer, payment.payee
        self.customer, self.counterparty = parties if self.is_outgoing else parties[::-1]
        self.full_history = history
        if self.party is not None and self.party.linked:
            history = history.copy_history(self.customer, payment, self.party.linked)
        self.history = history
        self.activity = history.activity(self.customer, payment) or AccountActivity(
            payment.time_ms, payment.time_ms
        )
        self._features: Features | None = None

    @property
    def is_outgoing(self) -> bool:
        return self.direction == "outgoing"

    @property
    def customer_keys(self) -> tuple[bytes, ...]:
        """The keys of all the customer's histories."""
        return self.party.linked if self.party and self.party.linked else (self.customer,)

    @property
    def features(self) -> Features:
        """The model's features, computed on first use."""
        if self._features is None:
            self._features = self.history.compute_features(self.payment)
        return self._features


BandPredicate = Callable[[int], bool]
"""Returns whether an amount meets the rule's conditions on `amount`."""
Reader = Callable[[Observation, BandPredicate], int]
"""Returns a variable's value, or `UNKNOWN`."""


@dataclass(frozen=True, slots=True)
class Variable:
    """A value that a condition can compare with a threshold."""

    label: str
    """The text that precedes the observed value in an alert."""
    unit: Unit
    read: Reader
    is_outgoing_only: bool = False
    maximum: int | None = None
    """The largest value that the bounded history can report."""


def _recent_buckets(observation: Observation, days: int) -> list[Bucket]:
    now_ms = observation.payment.time_ms
    if days == 1:
        return [observation.activity.last_day_totals(now_ms)]
    return [
        bucket
        for day, bucket in observation.activity.days.items()
        if day >= now_ms // DAY_MS - days
    ]


def _make_sent_reader(days: int) -> Reader:
    return lambda observation, _: (
        sum(bucket.out_minor for bucket in _recent_buckets(observation, days))
        + (observation.payment.amount_minor if observation.is_outgoing else 0)
    )


def _make_received_reader(days: int) -> Reader:
    return lambda observation, _: (
        sum(bucket.in_minor for bucket in _recent_buckets(observation, days))
        + (0 if observation.is_outgoing else observation.payment.amount_minor)
    )


def _make_pass_through_reader(days: int) -> Reader:
    read_sent = _make_sent_reader(days)
    read_received = _make_received_reader(days)

    def read(observation: Observation, in_band: BandPredicate) -> int:
        inflow = read_received(observation, in_band)
        return (
            min(read_sent(observation, in_band) * 100 // inflow, PERCENT_MAX) if inflow else UNKNOWN
        )

    return read


def _get_counterparties(observation: Observation, direction: Direction) -> Counterparties:
    return observation.activity.payees if direction == "outgoing" else observation.activity.payers


def _make_counterparty_reader(direction: Direction, days: int, *, only_new: bool) -> Reader:
    """Return a reader that counts the active or the new counterparties of the last `days` days."""

    def read(observation: Observation, _: BandPredicate) -> int:
        now_ms = observation.payment.time_ms
        counterparties = _get_counterparties(observation, direction)
        if direction == observation.direction:
            # Include the current payment, which is not in the history yet.
            first_ms, _last_ms = counterparties.get(observation.counterparty, (now_ms, now_ms))
            counterparties = counterparties | {observation.counterparty: (first_ms, now_ms)}
        since_ms = now_ms - days * DAY_MS
        return sum(
            (first_seen_ms if only_new else last_seen_ms) > since_ms
            for first_seen_ms, last_seen_ms in counterparties.values()
        )

    return read


def _read_relationship_age(observation: Observation, _: BandPredicate) -> int:
    pair = _get_counterparties(observation, observation.direction).get(observation.counterparty)
    return 0 if pair is None else observation.payment.time_ms - pair[0]


def _make_amount_band_reader(days: int) -> Reader:
    def read(observation: Observation, in_band: BandPredicate) -> int:
        since_ms = observation.payment.time_ms - days * DAY_MS
        recent = observation.activity.received
        if observation.is_outgoing:
            recent = [(sent.time_ms, sent.amount_minor) for sent in observation.activity.sent]
        earlier_amounts = (amount_minor for time_ms, amount_minor in recent if time_ms > since_ms)
        return sum(map(in_band, (*earlier_amounts, observation.payment.amount_minor)))

    return read


def _elapsed_ms(observation: Observation, event_ms: int) -> int:
    return max(0, observation.payment.time_ms - event_ms) if event_ms else UNKNOWN


def _read_dormancy(observation: Observation, _: BandPredicate) -> int:
    """Return how long the account was recently inactive, in milliseconds of whole days."""
    features = observation.features
    activity = observation.activity
    started_ms = observation.history.started_ms
    days = features.dormant_days if observation.is_outgoing else features.payee_dormant_days
    is_recent = (
        observation.payment.time_ms - activity.first_ms < WEEK_MS
        and days * DAY_MS < HISTORY_EXPIRY_MS
    )
    # A customer of the payment hub has a balance that the ledger does not see.
    is_on_ledger = observation.party is None or observation.party.gateway_payment is None
    has_only_paid = observation.is_outgoing and is_on_ledger and not activity.last_received_ms
    if has_only_paid and is_recent and started_ms:
        # An account that pays without ever having received is spending an older balance. It has
        # been inactive at least since the history began.
        days = max(days, (activity.first_ms - started_ms) // DAY_MS)
    return days * DAY_MS


def _make_pair_total_reader(days: int) -> Reader:
    def read(observation: Observation, _: BandPredicate) -> int:
        payment = observation.payment
        payer: AccountActivity | None = observation.activity
        payees: tuple[bytes, ...] = (payment.payee,)
        if not observation.is_outgoing:
            payer = observation.full_history.activity(payment.payer, payment)
            payees = observation.customer_keys
        if payer is None:
            return payment.amount_minor
        totals = (payer.totals_paid_to(payee, payment.time_ms, days + 1) for payee in payees)
        return sum(total.sum_minor for total in totals) + payment.amount_minor

    return read


def _read_near_threshold(observation: Observation, _: BandPredicate) -> int:
    if observation.payment.threshold_minor == NO_THRESHOLD:
        return UNKNOWN
    features = observation.features
    return (
        features.near_threshold_week
        if observation.is_outgoing
        else features.payee_near_threshold_week
    )


def _make_feature_variable(
    label: str, unit: Unit, name: str, offset: int = 0, maximum: int | None = None
) -> Variable:
    """Expose a model feature of the payer. `offset` adds the current payment to a count."""
    return Variable(
        label,
        unit,
        lambda observation, _: getattr(observation.features, name) + offset,
        True,
        maximum,
    )


_WINDOWS: Final = (("24h", 1, "24 hours"), ("7d", 7, "7 days"), ("30d", DAYS - 1, "30 days"))


def _build_window_variables(suffix: str, days: int, window_label: str) -> dict[str, Variable]:
    """Return the rule variables that look back `days` days, by name."""
    variables = {
        f"sent_{suffix}": Variable(f"Sent in {window_label}", Unit.AMOUNT, _make_sent_reader(days)),
        f"received_{suffix}": Variable(
            f"Received in {window_label}", Unit.AMOUNT, _make_received_reader(days)
        ),
        f"passed_on_{suffix}": Variable(
            f"Sent as a share of received in {window_label}",
            Unit.PERCENT,
            _make_pass_through_reader(days),
            is_outgoing_only=False,
            maximum=PERCENT_MAX,
        ),
        f"in_band_{suffix}": Variable(
            f"Payments in the rule's amount range in {window_label}",
            Unit.COUNT,
            _make_amount_band_reader(days),
            is_outgoing_only=False,
            maximum=RECENT_PAYMENTS_MAX + 1,
        ),
    }
    sides: tuple[tuple[str, Direction], ...] = (("payees", "outgoing"), ("payers", "incoming"))
    for noun, direction in sides:
        for prefix, adjective in (("", "Distinct"), ("new_", "New")):
            read = _make_counterparty_reader(direction, days, only_new=bool(prefix))
            variables[f"{prefix}{noun}_{suffix}"] = Variable(
                f"{adjective} {noun} in {window_label}",
                Unit.COUNT,
                read,
                is_outgoing_only=False,
                maximum=COUNTERPARTIES_MAX,
            )
    return variables


VARIABLES: Final[dict[str, Variable]] = {
    "amount": Variable("Amount", Unit.AMOUNT, lambda seen, _: seen.payment.amount_minor),
    "pair_age": Variable(
        "Time since the payer first paid this payee", Unit.DURATION, _read_relationship_age
    ),
    "pair_total_7d": Variable(
        "Paid to this payee in 7 days", Unit.AMOUNT, _make_pair_total_reader(7)
    ),
    "pair_total_30d": Variable(
        "Paid to this payee in 30 days", Unit.AMOUNT, _make_pair_total_reader(30)
    ),
    "dormancy": Variable(
        "Longest inactivity that ended in the last 7 days", Unit.DURATION, _read_dormancy
    ),
    "amount_of_threshold": Variable(
        "Amount as a share of the legal threshold",
        Unit.PERCENT,
        lambda seen, _: seen.features.amount_of_threshold,
        maximum=PERCENT_MAX,
    ),
    "near_threshold_7d": Variable(
        "Payments just below the legal threshold in 7 days",
        Unit.COUNT,
        _read_near_threshold,
        maximum=RECENT_PAYMENTS_MAX + 1,
    ),
    "history_length": Variable(
        "Length of the account's history",
        Unit.DURATION,
        lambda seen, _: seen.payment.time_ms - seen.activity.first_ms,
    ),
    "since_received": Variable(
        "Time since the account last received",
        Unit.DURATION,
        lambda seen, _: _elapsed_ms(seen, seen.activity.last_received_ms),
    ),
    "since_sent": Variable(
        "Time since the account last sent",
        Unit.DURATION,
        lambda seen, _: _elapsed_ms(seen, seen.activity.last_sent_ms),
    ),
    **{
        name: variable
        for window in _WINDOWS
        for name, variable in _build_window_variables(*window).items()
    },
    "payments_1h": _make_feature_variable(
        "Payments in 1 hour", Unit.COUNT, "sent_hour", 1, RECENT_PAYMENTS_MAX + 1
    ),
    "payments_24h": _make_feature_variable("Payments in 24 hours", Unit.COUNT, "sent_day", 1),
    "rejected_24h": _make_feature_variable(
        "Rejected payments in 24 hours", Unit.COUNT, "refused_day"
    ),
    "same_amount_24h": _make_feature_variable(
        "Payments of this amount in 24 hours",
        Unit.COUNT,
        "same_amount_day",
        1,
        RECENT_PAYMENTS_MAX + 1,
    ),
    "amount_of_average": _make_feature_variable(
        "Amount as a share of the 30-day average", Unit.PERCENT, "amount_of_usual", 0, PERCENT_MAX
    ),
    "amount_of_largest": _make_feature_variable(
        "Amount as a share of the 30-day maximum",
        Unit.PERCENT,
        "amount_of_greatest",
        0,
        PERCENT_MAX,
    ),
    "amount_of_limit": _make_feature_variable(
        "Amount as a share of the per-payment limit",
        Unit.PERCENT,
        "amount_of_limit",
        0,
        PERCENT_MAX,
    ),
}
"""All variables by the name that a rule file uses. Stored rules depend on these names."""
