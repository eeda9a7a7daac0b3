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

from tallystick.services.fraud.account_profile import (
    DAY_MS,
    DAYS,
    KNOWN_MAX,
    LAST_MAX,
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
        "activity",
        "counterparty",
        "customer",
        "direction",
        "history",
        "payment",
    )

    def __init__(
        self, history: PaymentHistory, payment: ObservedPayment, direction: Direction
    ) -> None:
        """`history` must not contain the payment yet."""
        self.history, self.payment, self.direction = history, payment, direction
        parties = payment.payer, payment.payee
        self.customer, self.counterparty = parties if self.is_outgoing else parties[::-1]
        self.activity = history.activity(self.customer, payment) or AccountActivity(
            payment.time_ms, payment.time_ms
        )
        self._features: Features | None = None

    @property
    def is_outgoing(self) -> bool:
        return self.direction == "outgoing"

    @property
    def features(self) -> Features:
        """The model's features, computed on first use."""
        if self._features is None:
            self._features = self.history.features(self.payment)
        return self._features


InBand = Callable[[int], bool]
"""Returns whether an amount meets the rule's conditions on `amount`."""
Reader = Callable[[Observation, InBand], int]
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


def _buckets(seen: Observation, days: int) -> list[Bucket]:
    now_ms = seen.payment.time_ms
    if days == 1:
        return [seen.activity.day_before(now_ms)]
    return [each for day, each in seen.activity.days.items() if day >= now_ms // DAY_MS - days]


def _sent(days: int) -> Reader:
    return lambda seen, _: (
        sum(each.out_minor for each in _buckets(seen, days))
        + seen.payment.amount_minor * seen.is_outgoing
    )


def _received(days: int) -> Reader:
    return lambda seen, _: (
        sum(each.in_minor for each in _buckets(seen, days))
        + seen.payment.amount_minor * (not seen.is_outgoing)
    )


def _passed_on(days: int) -> Reader:
    sent, received = _sent(days), _received(days)

    def read(seen: Observation, in_band: InBand) -> int:
        inflow = received(seen, in_band)
        return min(sent(seen, in_band) * 100 // inflow, PERCENT_MAX) if inflow else UNKNOWN

    return read


def _known(seen: Observation, direction: Direction) -> Counterparties:
    return seen.activity.payees if direction == "outgoing" else seen.activity.payers


def _counterparties(direction: Direction, days: int, *, only_new: bool) -> Reader:
    def read(seen: Observation, _: InBand) -> int:
        now_ms, known = seen.payment.time_ms, _known(seen, direction)
        if direction == seen.direction:
            first_ms = known.get(seen.counterparty, (now_ms,))[0]
            known = known | {seen.counterparty: (first_ms, now_ms)}
        since_ms = now_ms - days * DAY_MS
        return sum((first if only_new else last) > since_ms for first, last in known.values())

    return read


def _pair_age(seen: Observation, _: InBand) -> int:
    pair = _known(seen, seen.direction).get(seen.counterparty)
    return 0 if pair is None else seen.payment.time_ms - pair[0]


def _in_band(days: int) -> Reader:
    def read(seen: Observation, in_band: InBand) -> int:
        since_ms = seen.payment.time_ms - days * DAY_MS
        recent = seen.activity.received
        if seen.is_outgoing:
            recent = [(each.time_ms, each.amount_minor) for each in seen.activity.sent]
        earlier = (amount_minor for time_ms, amount_minor in recent if time_ms > since_ms)
        return sum(map(in_band, (*earlier, seen.payment.amount_minor)))

    return read


def _since(seen: Observation, then_ms: int) -> int:
    return max(0, seen.payment.time_ms - then_ms) if then_ms else UNKNOWN


def _dormancy(seen: Observation, _: InBand) -> int:
    features, own, started_ms = seen.features, seen.activity, seen.history.started_ms
    days = features.dormant_days if seen.is_outgoing else features.payee_dormant_days
    is_recent = seen.payment.time_ms - own.first_ms < WEEK_MS and days * DAY_MS < HISTORY_EXPIRY_MS
    if seen.is_outgoing and is_recent and started_ms and not own.last_got_ms:
        # An account that pays without ever having received is spending an older balance. It has
        # been inactive at least since the history began.
        days = max(days, (own.first_ms - started_ms) // DAY_MS)
    return days * DAY_MS


def _pair_total(days: int) -> Reader:
    def read(seen: Observation, _: InBand) -> int:
        payment = seen.payment
        payer = seen.history.activity(payment.payer, payment)
        earlier = payer.paid_to(payment.payee, payment.time_ms, days + 1).sum_minor if payer else 0
        return earlier + payment.amount_minor

    return read


def _near_threshold(seen: Observation, _: InBand) -> int:
    if seen.payment.threshold_minor == NO_THRESHOLD:
        return UNKNOWN
    features = seen.features
    return features.near_threshold_week if seen.is_outgoing else features.payee_near_threshold_week


def _feature(
    label: str, unit: Unit, name: str, plus: int = 0, maximum: int | None = None
) -> Variable:
    """Expose a model feature of the payer. `plus` adds the current payment to a count."""
    return Variable(label, unit, lambda seen, _: getattr(seen.features, name) + plus, True, maximum)


_WINDOWS: Final = (("24h", 1, "24 hours"), ("7d", 7, "7 days"), ("30d", DAYS - 1, "30 days"))


def _windowed(suffix: str, days: int, words: str) -> dict[str, Variable]:
    found = {
        f"sent_{suffix}": Variable(f"Sent in {words}", Unit.AMOUNT, _sent(days)),
        f"received_{suffix}": Variable(f"Received in {words}", Unit.AMOUNT, _received(days)),
        f"passed_on_{suffix}": Variable(
            f"Sent as a share of received in {words}",
            Unit.PERCENT,
            _passed_on(days),
            False,
            PERCENT_MAX,
        ),
        f"in_band_{suffix}": Variable(
            f"Payments in the rule's amount range in {words}",
            Unit.COUNT,
            _in_band(days),
            False,
            LAST_MAX + 1,
        ),
    }
    sides: tuple[tuple[str, Direction], ...] = (("payees", "outgoing"), ("payers", "incoming"))
    for noun, direction in sides:
        for prefix, adjective in (("", "Distinct"), ("new_", "New")):
            read = _counterparties(direction, days, only_new=bool(prefix))
            found[f"{prefix}{noun}_{suffix}"] = Variable(
                f"{adjective} {noun} in {words}", Unit.COUNT, read, False, KNOWN_MAX
            )
    return found


VARIABLES: Final[dict[str, Variable]] = {
    "amount": Variable("Amount", Unit.AMOUNT, lambda seen, _: seen.payment.amount_minor),
    "pair_age": Variable("Time since the payer first paid this payee", Unit.DURATION, _pair_age),
    "pair_total_7d": Variable("Paid to this payee in 7 days", Unit.AMOUNT, _pair_total(7)),
    "pair_total_30d": Variable("Paid to this payee in 30 days", Unit.AMOUNT, _pair_total(30)),
    "dormancy": Variable(
        "Longest inactivity that ended in the last 7 days", Unit.DURATION, _dormancy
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
        _near_threshold,
        maximum=LAST_MAX + 1,
    ),
    "history_length": Variable(
        "Length of the account's history",
        Unit.DURATION,
        lambda seen, _: seen.payment.time_ms - seen.activity.first_ms,
    ),
    "since_received": Variable(
        "Time since the account last received",
        Unit.DURATION,
        lambda seen, _: _since(seen, seen.activity.last_got_ms),
    ),
    "since_sent": Variable(
        "Time since the account last sent",
        Unit.DURATION,
        lambda seen, _: _since(seen, seen.activity.last_sent_ms),
    ),
    **{name: each for window in _WINDOWS for name, each in _windowed(*window).items()},
    "payments_1h": _feature("Payments in 1 hour", Unit.COUNT, "sent_hour", 1, LAST_MAX + 1),
    "payments_24h": _feature("Payments in 24 hours", Unit.COUNT, "sent_day", 1),
    "rejected_24h": _feature("Rejected payments in 24 hours", Unit.COUNT, "refused_day"),
    "same_amount_24h": _feature(
        "Payments of this amount in 24 hours", Unit.COUNT, "same_amount_day", 1, LAST_MAX + 1
    ),
    "amount_of_average": _feature(
        "Amount as a share of the 30-day average", Unit.PERCENT, "amount_of_usual", 0, PERCENT_MAX
    ),
    "amount_of_largest": _feature(
        "Amount as a share of the 30-day maximum",
        Unit.PERCENT,
        "amount_of_greatest",
        0,
        PERCENT_MAX,
    ),
    "amount_of_limit": _feature(
        "Amount as a share of the per-payment limit",
        Unit.PERCENT,
        "amount_of_limit",
        0,
        PERCENT_MAX,
    ),
}
"""All variables by the name that a rule file uses. Stored rules depend on these names."""
