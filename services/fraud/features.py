"""Computes integer features that compare a payment with the history of its payer and payee.

Live scoring, training and replay share this implementation. Its only inputs are payments in ledger
order and block times, so the same payments always yield the same features, regardless of batching
or restarts.

Amounts are compared with the account's own history, its limit and the asset's legal threshold,
never with a fixed sum, so features mean the same in every asset. A new version only appends
features: the earlier ones keep their values, and earlier models keep their scores. Deciding what is
suspicious is left to `services.fraud.models`.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Final

from msgspec import Struct
from msgspec.structs import astuple

from tallystick.common.errors import invariant
from tallystick.common.time_units import DAY_MS, HOUR_MS
from tallystick.services.fraud.account_profile import (
    DAYS,
    SUM_MAX,
    WEEK_DAYS,
    AccountActivity,
    Sent,
    count_active_counterparties,
    count_new_counterparties,
    merge_activities,
    record_counterparty,
)
from tallystick.services.fraud.activities import Activities, MemoryActivities, collect_party_keys
from tallystick.services.fraud.payment_record import ObservedPayment, PaymentResult

VERSION: Final = 2
"""The latest version of the feature set. A model reads the version that it was trained on."""

UNKNOWN: Final = -1
"""Feature value used when there is no history to compare with."""
PERCENT_MAX: Final = 100_000
"""Cap on percentage features: a ratio of 1,000 or more."""
HISTORY_EXPIRY_MS: Final = 93 * DAY_MS
"""An account that has been inactive for this long is treated as new."""
JUST_BELOW_PERCENT: Final = 90
"""A payment of at least this percentage of the limit counts as "just below" the limit."""
NEAR_THRESHOLD_PERCENT: Final = 80
"""A payment from this percentage of the legal threshold up to, but excluding, the threshold counts
as "near" it.
"""
WEEK_MS: Final = 7 * DAY_MS


class Features(Struct, frozen=True, array_like=True, gc=False):
    """The features of one payment. "Day" means the last 24 hours and "month" the 30 days before
    today. The payment itself is excluded unless stated otherwise.
    """

    sent_hour: int
    """Number of payments that the payer made in the last hour, capped at 32."""
    sent_day: int
    sent_usual: int
    """The payer's payment rate in the previous month, in payments per 100 days."""
    refused_day: int
    payees_day: int
    """Number of distinct payees in the last day."""
    new_payees_hour: int
    """Number of payments to new payees in the last hour, among the payer's last 32 payments."""
    new_payees_day: int
    new_payees_month: int
    payee_known_days: int
    """Days since the payer first paid this payee, or `UNKNOWN` for a new payee."""
    amount_of_usual: int
    """The amount as a percentage of the payer's average payment in the previous month."""
    amount_of_greatest: int
    """The amount as a percentage of the payer's largest payment in the previous month."""
    amount_of_limit: int
    """The amount as a percentage of the per-payment limit."""
    just_below_day: int
    """Number of payments just below the limit in the last day, among this one and the payer's last
    32.
    """
    same_amount_day: int
    """Number of payments of exactly this amount in the last day, among the payer's last 32."""
    passed_on: int
    """The payer's outflow in the last day, including this payment, as a percentage of inflow."""
    minutes_since_got: int
    """Minutes since the payer last received a payment, or `UNKNOWN` if they never have."""
    payers_day: int
    """Number of distinct accounts that paid the payer in the last day."""
    payer_days: int
    """Days since the payer's account was first seen."""
    silent_days: int
    """Days since the payer's last payment, or `UNKNOWN` if there was none."""
    payee_payers_day: int
    """Number of distinct accounts that paid the payee in the last day."""
    payee_new_payers_day: int
    payee_payees_day: int
    payee_passed_on: int
    """The payee's outflow in the last day as a percentage of inflow."""
    payee_days: int
    """Days since the payee's account was first seen, or `UNKNOWN` if it is new."""
    comes_back: int
    """1 if the payee has paid the payer in the last day, else 0."""

    # Version 2. A "week" or "month" of sums includes today. Features that refer to the threshold
    # are `UNKNOWN` (percentages) or 0 (counts) if the asset has no legal threshold.
    payer_kind: int = UNKNOWN
    """The payer's `CustomerKind`: 0 for a person, 1 for a business, or `UNKNOWN`."""
    payee_kind: int = UNKNOWN
    amount_of_threshold: int = UNKNOWN
    """The amount as a percentage of the legal threshold."""
    near_threshold_day: int = 0
    """Number of payments near the threshold in the last day, among this one and the payer's last
    32.
    """
    near_threshold_week: int = 0
    payee_near_threshold_week: int = 0
    """The same count among this payment and the last 32 that the payee received."""
    out_day_of_threshold: int = UNKNOWN
    """The payer's outflow, including this payment, as a percentage of the threshold."""
    out_week_of_threshold: int = UNKNOWN
    in_day_of_threshold: int = UNKNOWN
    """The payer's inflow as a percentage of the threshold."""
    in_week_of_threshold: int = UNKNOWN
    payee_in_day_of_threshold: int = UNKNOWN
    """The payee's inflow, including this payment, as a percentage of the threshold."""
    payee_in_week_of_threshold: int = UNKNOWN
    pair_age_hours: int = 0
    """Hours since the payer first paid this payee; 0 for the first payment."""
    pair_payments_week: int = 0
    """Number of earlier payments from the payer to this payee."""
    pair_payments_month: int = 0
    pair_week_of_threshold: int = UNKNOWN
    """The sum paid to this payee, including this payment, as a percentage of the threshold."""
    pair_month_of_threshold: int = UNKNOWN
    pair_share_month: int = 0
    """The same sum as a percentage of the payer's outflow."""
    amount_of_pair_greatest: int = UNKNOWN
    """The amount as a percentage of the largest payment to this payee in the last month."""
    pair_returned_month: int = 0
    """What the payee paid the payer, as a percentage of the sum paid to the payee."""
    passed_on_week: int = UNKNOWN
    """The payer's outflow, including this payment, as a percentage of inflow."""
    amount_of_last_received: int = UNKNOWN
    """The amount as a percentage of the payer's latest incoming payment."""
    new_payers_week: int = 0
    """Number of accounts that paid the payer for the first time in the last week."""
    payee_new_payers_week: int = 0
    payee_payers_month: int = 0
    payee_passed_on_week: int = UNKNOWN
    dormant_days: int = 0
    """Days for which the payer's account neither sent nor received a payment, if that period ends
    now or ended in the last week. Unlike `silent_days`, it is not limited to 93 days.
    """
    payee_dormant_days: int = 0


NAMES: Final = Features.__struct_fields__
NAMES_BY_VERSION: Final = {1: NAMES[: NAMES.index("payer_kind")], 2: NAMES}


def feature_values(features: Features, version: int) -> tuple[int, ...]:
    """Return the values of the features that exist in a version, in the order of `NAMES`."""
    return astuple(features)[: len(NAMES_BY_VERSION[version])]


class PaymentHistory:
    """The payment history of all accounts, up to one ledger position."""

    def __init__(self, activities: Activities | None = None) -> None:
        self.position = -1
        """Position of the last recorded payment."""
        self.time_ms = 0
        self.started_ms = 0
        """Time of the first recorded payment, or 0 if there is none."""
        self._activities: Activities = MemoryActivities() if activities is None else activities

    def __len__(self) -> int:
        return len(self._activities)

    async def load(self, payments: Iterable[ObservedPayment]) -> None:
        """Make the parties of these payments readable until the caller's next `await`."""
        await self._activities.load(collect_party_keys(payments))

    def compute_features(self, payment: ObservedPayment) -> Features:
        """Compute a payment's features from the history recorded so far. The payment does not have
        to be ordered yet.
        """
        invariant(
            payment.time_ms >= self.time_ms,
            "payment is older than the last recorded payment",
            now=payment.time_ms,
            before=self.time_ms,
        )
        return self.compute_features_with_history(self, payment)

    def compute_customer_features(self, payment: ObservedPayment) -> Features:
        """Compute features from all of the paying customer's accounts, in a history by party."""
        payment = payment.between_parties()
        if payment.payer_party is None or not payment.payer_party.linked:
            return self.compute_features(payment)
        payer_history = self.copy_history(payment.payer, payment, payment.payer_party.linked)
        return self.compute_features_with_history(payer_history, payment)

    async def adopt_activities(self, source: MemoryActivities, keys: tuple[bytes, ...]) -> None:
        """Replace the histories of these parties, and their payers' totals, from `source`."""
        await self._activities.load(source.keys())
        for key, activity in source.items():
            if not isinstance(activity, AccountActivity):
                continue
            pairs = {payee: activity.pairs[payee] for payee in keys if payee in activity.pairs}
            current = self._activities.get(key)
            if key.startswith(keys) or (pairs and current is None):
                self._activities[key] = activity
            elif pairs and isinstance(current, AccountActivity):
                current.pairs.update(pairs)
                self._activities[key] = current

    def record_payment(self, payment: ObservedPayment) -> None:
        """Add a payment to the history. Payments must be added exactly once, in ledger order."""
        is_later_leg = payment.leg > 0 and payment.position == self.position
        invariant(
            payment.position > self.position or is_later_leg,
            "payment was recorded twice or out of order",
            now=payment.position,
            before=self.position,
        )
        self.position = payment.position
        self.time_ms = payment.time_ms
        self.started_ms = self.started_ms or payment.time_ms
        self.update_parties(payment)

    def update_parties(self, payment: ObservedPayment) -> None:
        """Add a payment to the activity of its payer and payee, without advancing the position."""
        payer = self._touch_account(payment.payer, payment)
        if payment.result.is_new:
            _record_attempt(payment, payer)
        if payment.result.moves_money:  # otherwise the payee may not even exist
            _record_transfer(payment, payer, self._touch_account(payment.payee, payment))

    def activity(self, account: bytes, payment: ObservedPayment) -> AccountActivity | None:
        """Return an account's history in the payment's asset, or None if it has none or it has
        expired. The caller must not modify it.
        """
        activity = self._activities.get(_activity_key(account, payment))
        if not isinstance(activity, AccountActivity):
            return None
        return None if payment.time_ms - activity.last_ms > HISTORY_EXPIRY_MS else activity

    def copy_history(
        self, account: bytes, payment: ObservedPayment, linked: Sequence[bytes] = ()
    ) -> "PaymentHistory":
        """Return an independent copy of an account's history, to which payments that are not on the
        ledger yet can be added. With `linked`, it has the payments of all those accounts instead.
        """
        entries = MemoryActivities()
        history = PaymentHistory(entries)
        history.position, history.time_ms = self.position, self.time_ms
        history.started_ms = self.started_ms
        last_times_ms = {
            key: last_ms
            for key in linked or (account,)
            if (last_ms := self._last_activity_ms(key, payment)) is not None
        }
        activities = [
            activity for key in last_times_ms if (activity := self.activity(key, payment))
        ]
        if activities:
            merged = merge_activities(activities)
            entries[_activity_key(account, payment)] = merged
            if len(last_times_ms) > 1:  # a customer is inactive only while all accounts are
                merged.idle_ms = min(self._idle_ms(key, payment) for key in last_times_ms)
                merged.woke_ms = payment.time_ms
        elif last_times_ms:
            entries[_activity_key(account, payment)] = max(last_times_ms.values())
        return history

    def compute_features_with_history(
        self, payer_history: "PaymentHistory", payment: ObservedPayment
    ) -> Features:
        """Compute a payment's features from a separate copy of the payer's history and this
        object's history of the payee.

        The copy comes from `copy_history`.
        """
        return _compute_features(
            payment,
            payer_history.activity(payment.payer, payment),
            self.activity(payment.payee, payment),
            payer_history._idle_ms(payment.payer, payment),
            self._idle_ms(payment.payee, payment),
        )

    def remove_payee(self, payment: ObservedPayment) -> None:
        """Remove the history of a payment's payee. This keeps a temporary copy of one payer's
        history from collecting other accounts.
        """
        if payment.payee != payment.payer and isinstance(self._activities, MemoryActivities):
            self._activities.pop(_activity_key(payment.payee, payment), None)

    def _last_activity_ms(self, account: bytes, payment: ObservedPayment) -> int | None:
        entry = self._activities.get(_activity_key(account, payment))
        return entry.last_ms if isinstance(entry, AccountActivity) else entry

    def _idle_ms(self, account: bytes, payment: ObservedPayment) -> int:
        """Return the length of the account's idle period that ends now or, if it is longer, of the
        one recorded in the last week.
        """
        entry = self._activities.get(_activity_key(account, payment))
        if not isinstance(entry, AccountActivity):
            return 0 if entry is None else payment.time_ms - entry
        idle_ms = payment.time_ms - entry.last_ms
        return max(idle_ms, entry.idle_ms) if entry.woke_ms > payment.time_ms - WEEK_MS else idle_ms

    def _touch_account(self, account: bytes, payment: ObservedPayment) -> AccountActivity:
        """Mark an account as active and changed, and return its possibly new history."""
        key = _activity_key(account, payment)
        activity = self._activities.get(key)
        last_ms = activity.last_ms if isinstance(activity, AccountActivity) else activity
        idle_ms = 0 if last_ms is None else payment.time_ms - last_ms
        if not isinstance(activity, AccountActivity) or idle_ms > HISTORY_EXPIRY_MS:
            activity = AccountActivity(first_ms=payment.time_ms, last_ms=payment.time_ms)
        # Keep an idle period for a week after it ends, unless a longer one replaces it.
        if idle_ms > activity.idle_ms or activity.woke_ms <= payment.time_ms - WEEK_MS:
            activity.idle_ms = idle_ms
            activity.woke_ms = payment.time_ms
        activity.last_ms = payment.time_ms
        self._activities[key] = activity
        return activity


def _activity_key(account: bytes, payment: ObservedPayment) -> bytes:
    return account + payment.asset.encode()


Inspector = Callable[[PaymentHistory, ObservedPayment], None]
"""A callback that reads the history just before a payment is added to it."""


def _record_attempt(payment: ObservedPayment, payer: AccountActivity) -> None:
    """Record a payment attempt in the payer's history, whatever its outcome. The payee becomes
    known only if the payment was not rejected.
    """
    hour_bucket, day_bucket = payer.get_buckets(payment.time_ms)
    is_rejected = payment.result is PaymentResult.REJECTED
    if is_rejected:
        is_new_payee = payment.payee not in payer.payees
    else:
        is_new_payee = record_counterparty(payer.payees, payment.payee, payment.time_ms)
    for bucket in (hour_bucket, day_bucket):
        bucket.sent += 1
        if is_rejected:
            bucket.refused += 1
        if is_new_payee:
            bucket.new_payees += 1
    payer.last_sent_ms = payment.time_ms
    payer.record_sent(
        Sent(payment.time_ms, payment.amount_minor, is_new_payee, _is_just_below_limit(payment))
    )


def _record_transfer(
    payment: ObservedPayment, payer: AccountActivity, payee: AccountActivity
) -> None:
    for bucket in payer.get_buckets(payment.time_ms):
        bucket.moved += 1
        bucket.out_minor = min(bucket.out_minor + payment.amount_minor, SUM_MAX)
        bucket.greatest_minor = max(bucket.greatest_minor, payment.amount_minor)
    for bucket in payee.get_buckets(payment.time_ms):
        bucket.in_minor = min(bucket.in_minor + payment.amount_minor, SUM_MAX)
    payer.add_to_payee_totals(payment.payee, payment.time_ms, payment.amount_minor)
    payee.record_received(payment.time_ms, payment.amount_minor)
    payee.last_received_ms = payment.time_ms
    record_counterparty(payee.payers, payment.payer, payment.time_ms)


_EMPTY_ACTIVITY: Final = AccountActivity(0, 0)
"""Empty history for accounts that have never been seen. Must not be modified."""


def _compute_features(
    payment: ObservedPayment,
    payer: AccountActivity | None,
    payee: AccountActivity | None,
    payer_idle_ms: int,
    payee_idle_ms: int,
) -> Features:
    """Compute a payment's features from both parties' histories, which are None if unknown."""
    now_ms = payment.time_ms
    amount = payment.amount_minor
    payer_activity = payer or _EMPTY_ACTIVITY
    payee_activity = payee or _EMPTY_ACTIVITY
    day_totals = payer_activity.last_day_totals(now_ms)
    month_totals = payer_activity.baseline_month_totals(now_ms)
    payee_totals = payee_activity.last_day_totals(now_ms)
    day_ago = now_ms - DAY_MS
    sent_hour, new_payees_hour, just_below_day, same_amount_day = _count_recent_payments(
        payer_activity.sent, now_ms, amount
    )
    first_paid_ms, _ = payer_activity.payees.get(payment.payee, (None, None))
    _, last_repaid_ms = payer_activity.payers.get(payment.payee, (None, None))
    last_received_ms = payer_activity.last_received_ms
    last_sent_ms = payer_activity.last_sent_ms
    known_days = min(DAYS - 1, _days_between(payer_activity.first_ms, now_ms)) if payer else 0
    return Features(
        sent_hour=sent_hour,
        sent_day=day_totals.sent,
        sent_usual=month_totals.sent * 100 // known_days if known_days else 0,
        refused_day=day_totals.refused,
        payees_day=count_active_counterparties(payer_activity.payees, day_ago),
        new_payees_hour=new_payees_hour,
        new_payees_day=count_new_counterparties(
            payer_activity.payees, day_ago, payer_activity.first_ms
        ),
        new_payees_month=month_totals.new_payees,
        payee_known_days=UNKNOWN if first_paid_ms is None else _days_between(first_paid_ms, now_ms),
        amount_of_usual=_capped_percent(amount * month_totals.moved, month_totals.out_minor),
        amount_of_greatest=_capped_percent(amount, month_totals.greatest_minor),
        amount_of_limit=_capped_percent(amount, payment.limit_minor),
        just_below_day=just_below_day + _is_just_below_limit(payment),
        same_amount_day=same_amount_day,
        passed_on=_capped_percent(day_totals.out_minor + amount, day_totals.in_minor),
        minutes_since_got=(now_ms - last_received_ms) // 60_000 if last_received_ms else UNKNOWN,
        payers_day=count_active_counterparties(payer_activity.payers, day_ago),
        payer_days=_days_between(payer_activity.first_ms, now_ms) if payer else UNKNOWN,
        silent_days=_days_between(last_sent_ms, now_ms) if last_sent_ms else UNKNOWN,
        payee_payers_day=count_active_counterparties(payee_activity.payers, day_ago),
        payee_new_payers_day=count_new_counterparties(
            payee_activity.payers, day_ago, payee_activity.first_ms
        ),
        payee_payees_day=count_active_counterparties(payee_activity.payees, day_ago),
        payee_passed_on=_capped_percent(payee_totals.out_minor, payee_totals.in_minor),
        payee_days=_days_between(payee_activity.first_ms, now_ms) if payee else UNKNOWN,
        comes_back=int(last_repaid_ms is not None and last_repaid_ms > day_ago),
        payer_kind=int(payment.payer_kind),
        payee_kind=int(payment.payee_kind),
        out_day_of_threshold=_capped_percent(
            day_totals.out_minor + amount, payment.threshold_minor
        ),
        in_day_of_threshold=_capped_percent(day_totals.in_minor, payment.threshold_minor),
        payee_in_day_of_threshold=_capped_percent(
            payee_totals.in_minor + amount, payment.threshold_minor
        ),
        pair_age_hours=0 if first_paid_ms is None else (now_ms - first_paid_ms) // HOUR_MS,
        dormant_days=payer_idle_ms // DAY_MS,
        payee_dormant_days=payee_idle_ms // DAY_MS,
        **_compute_weekly_features(payment, payer_activity, payee_activity, month_totals.out_minor),
    )


def _count_recent_payments(
    payments: Iterable[Sent], now_ms: int, amount_minor: int
) -> tuple[int, int, int, int]:
    """Count the last hour's payments and new payees, and the last day's payments just below the
    limit and of this amount.
    """
    hour_ago, day_ago = now_ms - HOUR_MS, now_ms - DAY_MS
    sent_hour = new_payees_hour = just_below_day = same_amount_day = 0
    for sent in payments:
        if sent.time_ms > hour_ago:
            sent_hour += 1
            if sent.is_new_payee:
                new_payees_hour += 1
        if sent.time_ms > day_ago:
            if sent.is_just_below:
                just_below_day += 1
            if sent.amount_minor == amount_minor:
                same_amount_day += 1
    return sent_hour, new_payees_hour, just_below_day, same_amount_day


def _compute_weekly_features(
    payment: ObservedPayment, payer: AccountActivity, payee: AccountActivity, month_out_minor: int
) -> dict[str, int]:
    """Return the features that look back a week or a month, by name.

    `month_out_minor` is the payer's outflow in the 30 days before today.
    """
    now_ms = payment.time_ms
    amount = payment.amount_minor
    threshold = payment.threshold_minor
    week = payer.last_week_totals(now_ms)
    payee_week = payee.last_week_totals(now_ms)
    pair_week = payer.totals_paid_to(payment.payee, now_ms, WEEK_DAYS)
    pair_month = payer.totals_paid_to(payment.payee, now_ms, DAYS)
    pair_minor = pair_month.sum_minor + amount
    today = payer.days.get(now_ms // DAY_MS)
    out_minor = month_out_minor + (today.out_minor if today else 0) + amount
    returned_minor = payee.totals_paid_to(payment.payer, now_ms, DAYS).sum_minor
    _, last_received_minor = payer.received[-1] if payer.received else (0, 0)

    # The times of the payments just below the threshold, including this one.
    near_min = (threshold * NEAR_THRESHOLD_PERCENT + 99) // 100  # rounded up
    sent_near_ms = [
        sent.time_ms for sent in payer.sent if near_min <= sent.amount_minor < threshold
    ]
    received_near_ms = [
        time_ms for time_ms, minor in payee.received if near_min <= minor < threshold
    ]
    if near_min <= amount < threshold:
        sent_near_ms.append(now_ms)
        received_near_ms.append(now_ms)

    week_ago = now_ms - WEEK_MS
    return {
        "amount_of_threshold": _capped_percent(amount, threshold),
        "near_threshold_day": sum(time_ms > now_ms - DAY_MS for time_ms in sent_near_ms),
        "near_threshold_week": sum(time_ms > week_ago for time_ms in sent_near_ms),
        "payee_near_threshold_week": sum(time_ms > week_ago for time_ms in received_near_ms),
        "out_week_of_threshold": _capped_percent(week.out_minor + amount, threshold),
        "in_week_of_threshold": _capped_percent(week.in_minor, threshold),
        "payee_in_week_of_threshold": _capped_percent(payee_week.in_minor + amount, threshold),
        "pair_payments_week": pair_week.payments,
        "pair_payments_month": pair_month.payments,
        "pair_week_of_threshold": _capped_percent(pair_week.sum_minor + amount, threshold),
        "pair_month_of_threshold": _capped_percent(pair_minor, threshold),
        "pair_share_month": _capped_percent(pair_minor, out_minor),
        "amount_of_pair_greatest": _capped_percent(amount, pair_month.greatest_minor),
        "pair_returned_month": _capped_percent(returned_minor, pair_minor),
        "passed_on_week": _capped_percent(week.out_minor + amount, week.in_minor),
        "amount_of_last_received": _capped_percent(amount, last_received_minor),
        "new_payers_week": count_new_counterparties(payer.payers, week_ago, payer.first_ms),
        "payee_new_payers_week": count_new_counterparties(payee.payers, week_ago, payee.first_ms),
        "payee_payers_month": count_active_counterparties(
            payee.payers, now_ms - (DAYS - 1) * DAY_MS
        ),
        "payee_passed_on_week": _capped_percent(payee_week.out_minor, payee_week.in_minor),
    }


def _is_just_below_limit(payment: ObservedPayment) -> bool:
    limit, amount = payment.limit_minor, payment.amount_minor
    return amount <= limit and amount * 100 >= limit * JUST_BELOW_PERCENT


def _capped_percent(part: int, total: int) -> int:
    return min(part * 100 // total, PERCENT_MAX) if total > 0 else UNKNOWN


def _days_between(since_ms: int, now_ms: int) -> int:
    return (now_ms - since_ms) // DAY_MS
