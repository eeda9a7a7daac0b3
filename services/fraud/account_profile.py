"""The history of one account in one asset: hourly and daily totals, recent payments, and
counterparties.

Every collection is bounded; all times are block times.
The 24-hour window has 25 buckets and the 30-day window has 31, so that nothing expires
early. `services.fraud.features` compares payments with this history.
"""

from collections.abc import Iterable, Sequence
from typing import Final

from msgspec import Struct, field
from msgspec.structs import replace

from tallystick.common.time_units import DAY_MS, HOUR_MS

HOURS: Final = 25
DAYS: Final = 31
WEEK_DAYS: Final = 8
"""Daily totals that cover a week: today and the seven days before it."""
RECENT_PAYMENTS_MAX: Final = 32
"""Number of recent payments stored individually. Counts derived from them saturate at this
value.
"""
COUNTERPARTIES_MAX: Final = 256
"""Maximum number of payees, and of payers, stored per account. The longest inactive is evicted
first.
"""
SUM_MAX: Final = 2**63 - 1
"""Turnover totals saturate at this value, because the asset's supply does not bound them."""

Counterparties = dict[bytes, tuple[int, int]]
"""Maps each counterparty to the times of the first and last payment, with the most recent
counterparty last.
"""


class Bucket(Struct, array_like=True, gc=False):
    """An account's totals for one hour or one day."""

    sent: int = 0
    """Number of payments ordered, whatever their outcome."""
    refused: int = 0
    moved: int = 0
    """Number of payments that debited the account."""
    new_payees: int = 0
    out_minor: int = 0
    in_minor: int = 0
    greatest_minor: int = 0
    """The largest settled payment."""


class Sent(Struct, array_like=True, frozen=True, gc=False):
    """One outgoing payment of an account."""

    time_ms: int
    amount_minor: int
    is_new_payee: bool
    is_just_below: bool
    """Whether the amount was at or just below the per-payment limit."""


class PairTotals(Struct, array_like=True, frozen=True, gc=False):
    """The settled payments from one payer to one payee, on one day or since that day."""

    day: int
    payments: int
    sum_minor: int
    greatest_minor: int


class AccountActivity(Struct, array_like=True, gc=False):
    """The payment history of one account in one asset."""

    first_ms: int
    last_ms: int
    last_sent_ms: int = 0
    """Time of the last outgoing payment, or 0 if there was none."""
    last_received_ms: int = 0
    """Time of the last incoming payment, or 0 if there was none."""
    hours: dict[int, Bucket] = field(default_factory=dict)
    days: dict[int, Bucket] = field(default_factory=dict)
    sent: list[Sent] = field(default_factory=list)
    payees: Counterparties = field(default_factory=dict)
    payers: Counterparties = field(default_factory=dict)
    pairs: dict[bytes, tuple[PairTotals, ...]] = field(default_factory=dict)
    """Daily totals of the last 30 days by payee, with the most recently paid payee last."""
    received: list[tuple[int, int]] = field(default_factory=list)
    """Time and amount of the last `RECENT_PAYMENTS_MAX` incoming payments."""
    idle_ms: int = 0
    """Length of the period without payments that ended at `woke_ms`."""
    woke_ms: int = 0

    def copy(self) -> "AccountActivity":
        """Return a copy that can be modified independently."""
        return replace(
            self,
            hours={hour: replace(bucket) for hour, bucket in self.hours.items()},
            days={day: replace(bucket) for day, bucket in self.days.items()},
            sent=list(self.sent),
            payees=dict(self.payees),
            payers=dict(self.payers),
            pairs=dict(self.pairs),
            received=list(self.received),
        )

    def get_buckets(self, time_ms: int) -> tuple[Bucket, Bucket]:
        """Return the hourly and daily totals to update for a payment at this time, and discard
        totals that are too old to be needed.
        """
        return (
            _get_or_create_bucket(self.hours, time_ms // HOUR_MS, HOURS),
            _get_or_create_bucket(self.days, time_ms // DAY_MS, DAYS),
        )

    def last_day_totals(self, time_ms: int) -> Bucket:
        """Return the totals for the last 24 hours."""
        current_hour = time_ms // HOUR_MS
        return _sum_buckets(
            [bucket for hour, bucket in self.hours.items() if hour > current_hour - HOURS]
        )

    def baseline_month_totals(self, time_ms: int) -> Bucket:
        """Return the totals for the 30 days before today, as a baseline that current activity does
        not affect.
        """
        today = time_ms // DAY_MS
        return _sum_buckets(
            [bucket for day, bucket in self.days.items() if today - DAYS < day < today]
        )

    def last_week_totals(self, time_ms: int) -> Bucket:
        """Return the totals for today and the seven days before it."""
        today = time_ms // DAY_MS
        return _sum_buckets(
            [bucket for day, bucket in self.days.items() if day > today - WEEK_DAYS]
        )

    def totals_paid_to(self, payee: bytes, time_ms: int, days: int) -> PairTotals:
        """Return the totals paid to a payee on the last `days` days, including today."""
        first_day = time_ms // DAY_MS - days + 1
        payments = sum_minor = greatest_minor = 0
        for totals in self.pairs.get(payee, ()):
            if totals.day >= first_day:
                payments += totals.payments
                sum_minor += totals.sum_minor
                greatest_minor = max(greatest_minor, totals.greatest_minor)
        return PairTotals(first_day, payments, min(sum_minor, SUM_MAX), greatest_minor)

    def add_to_payee_totals(self, payee: bytes, time_ms: int, amount_minor: int) -> None:
        """Add a settled payment to the pair's daily totals, and discard expired totals."""
        today = time_ms // DAY_MS
        today_totals = self.totals_paid_to(payee, time_ms, days=1)
        earlier_days = [
            day_totals
            for day_totals in self.pairs.pop(payee, ())
            if today - DAYS < day_totals.day < today
        ]
        totals = PairTotals(
            today,
            today_totals.payments + 1,
            min(today_totals.sum_minor + amount_minor, SUM_MAX),
            max(today_totals.greatest_minor, amount_minor),
        )
        self.pairs[payee] = (*earlier_days, totals)
        # Evict the least recently paid payees while there are too many or they have expired.
        while True:
            oldest_payee = next(iter(self.pairs))
            last_paid_day = self.pairs[oldest_payee][-1].day
            if len(self.pairs) <= COUNTERPARTIES_MAX and last_paid_day > today - DAYS:
                return
            del self.pairs[oldest_payee]

    def record_received(self, time_ms: int, amount_minor: int) -> None:
        """Add an incoming payment to the recent ones, dropping the oldest if the list is full."""
        self.received.append((time_ms, amount_minor))
        if len(self.received) > RECENT_PAYMENTS_MAX:
            del self.received[0]

    def record_sent(self, sent: Sent) -> None:
        """Add a payment to the list of recent payments, dropping the oldest if the list is full."""
        self.sent.append(sent)
        if len(self.sent) > RECENT_PAYMENTS_MAX:
            del self.sent[0]


def merge_activities(activities: Sequence[AccountActivity]) -> AccountActivity:
    """Return an independent history that has the payments of all these, and the first one's idle
    period.
    """
    merged = activities[0].copy()
    for other in activities[1:]:
        merged.first_ms = min(merged.first_ms, other.first_ms)
        merged.last_ms = max(merged.last_ms, other.last_ms)
        merged.last_sent_ms = max(merged.last_sent_ms, other.last_sent_ms)
        merged.last_received_ms = max(merged.last_received_ms, other.last_received_ms)
        merged.hours = _merge_buckets(merged.hours, other.hours)
        merged.days = _merge_buckets(merged.days, other.days)
        sent = sorted(merged.sent + other.sent, key=lambda payment: payment.time_ms)
        merged.sent = sent[-RECENT_PAYMENTS_MAX:]
        merged.received = sorted(merged.received + other.received)[-RECENT_PAYMENTS_MAX:]
        merged.payees = _merge_counterparties(merged.payees, other.payees)
        merged.payers = _merge_counterparties(merged.payers, other.payers)
        for payee, days in other.pairs.items():
            all_days = (*merged.pairs.get(payee, ()), *days)
            merged.pairs[payee] = tuple(sorted(all_days, key=lambda totals: totals.day))
    return merged


def _merge_buckets(*rings: dict[int, Bucket]) -> dict[int, Bucket]:
    return {
        number: _sum_buckets(ring[number] for ring in rings if number in ring)
        for number in sorted({number for ring in rings for number in ring})
    }


def _merge_counterparties(first: Counterparties, second: Counterparties) -> Counterparties:
    merged = first | second
    for account in first.keys() & second.keys():
        times_ms = (*first[account], *second[account])
        merged[account] = min(times_ms), max(times_ms)
    return dict(sorted(merged.items(), key=lambda item: item[1][1])[-COUNTERPARTIES_MAX:])


def record_counterparty(counterparties: Counterparties, account: bytes, time_ms: int) -> bool:
    """Record a payment with a counterparty, and return whether the counterparty is new."""
    previous = counterparties.pop(account, None)
    counterparties[account] = (time_ms if previous is None else previous[0], time_ms)
    if len(counterparties) > COUNTERPARTIES_MAX:
        del counterparties[next(iter(counterparties))]
    return previous is None


def count_active_counterparties(counterparties: Counterparties, since_ms: int) -> int:
    """Return the number of counterparties that were active after `since_ms`."""
    if (
        counterparties and next(iter(counterparties.values()))[1] > since_ms
    ):  # fast path for a busy account
        return len(counterparties)
    count = 0
    for _, last_ms in reversed(counterparties.values()):
        if last_ms <= since_ms:
            break
        count += 1
    return count


def count_new_counterparties(
    counterparties: Counterparties, since_ms: int, first_seen_ms: int
) -> int:
    """Count the counterparties that an account first dealt with after a given time.

    `since_ms` is that time, and `first_seen_ms` is when the account itself was first seen.
    """
    if first_seen_ms > since_ms:  # the account is so new that all of them are new
        return len(counterparties)
    count = 0
    for first_ms, last_ms in reversed(counterparties.values()):
        if last_ms <= since_ms:
            break
        if first_ms > since_ms:
            count += 1
    return count


def _get_or_create_bucket(ring: dict[int, Bucket], number: int, size: int) -> Bucket:
    bucket = ring.get(number)
    if bucket is None:
        bucket = ring[number] = Bucket()
        while next(iter(ring)) <= number - size:
            del ring[next(iter(ring))]
    return bucket


def _sum_buckets(buckets: Iterable[Bucket]) -> Bucket:
    """Combine buckets into one, capping the summed amounts at `SUM_MAX`."""
    sent = refused = moved = new_payees = out_minor = in_minor = greatest_minor = 0
    for bucket in buckets:
        sent += bucket.sent
        refused += bucket.refused
        moved += bucket.moved
        new_payees += bucket.new_payees
        out_minor += bucket.out_minor
        in_minor += bucket.in_minor
        if bucket.greatest_minor > greatest_minor:  # max() is three times slower
            greatest_minor = bucket.greatest_minor
    out_minor = min(out_minor, SUM_MAX)
    in_minor = min(in_minor, SUM_MAX)
    return Bucket(sent, refused, moved, new_payees, out_minor, in_minor, greatest_minor)
