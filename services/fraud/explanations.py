"""Explains a fraud score in plain language, with up to five reasons that compare the payment with
normal behaviour.

The explanations are for officers. They are never shown to customers, because they would tell a
fraudster how to avoid detection.
"""

from collections.abc import Callable, Sequence
from typing import Final

from tallystick.services.books.store.fraud_tables import Reason
from tallystick.services.fraud.features import NAMES, UNKNOWN, Features
from tallystick.services.fraud.payment_record import CustomerKind

REASONS_MAX: Final = 5


def reasons_for(features: Features, weights: Sequence[float]) -> tuple[Reason, ...]:
    """Return the main reasons for a payment's fraud score in plain language, strongest first.

    There are at most `REASONS_MAX`. `weights` comes from `models.score_scale.Model.weights`.
    """
    weight = dict(zip(NAMES, weights, strict=True))
    topics = [(sum(weight[name] for name in names), words) for names, words in _TOPICS]
    topics.sort(key=lambda each: -each[0])
    said = (Reason(words(features), words in _OF_PAYEE) for weighs, words in topics if weighs > 0)
    return tuple(each for each in said if each.text)[:REASONS_MAX]


def _speed(seen: Features) -> str:
    usual = f"; usually {_often(seen.sent_usual)}" if seen.sent_usual else ""
    if seen.sent_hour >= 2:
        return f"the payer made {seen.sent_hour + 1} payments within an hour{usual}"
    return (
        f"the payer made {seen.sent_day + 1} payments within 24 hours{usual}"
        if seen.sent_day >= 2
        else ""
    )


def _new_payees(seen: Features) -> str:
    is_new = seen.payee_known_days == UNKNOWN
    hour, day = seen.new_payees_hour + is_new, seen.new_payees_day + is_new
    usual = _often(seen.new_payees_month * 10 // 3)
    if hour >= 2:
        return f"{hour} new payees within an hour; usually {usual}"
    return f"{day} new payees within 24 hours; usually {usual}" if day >= 2 else ""


def _payee(seen: Features) -> str:
    if seen.payee_known_days == UNKNOWN:
        return "the payer has never paid this payee before"
    return f"the payer first paid this payee {_days(seen.payee_known_days)} ago" if seen.payee_known_days < 14 else ""  # fmt: skip


def _amount(seen: Features) -> str:
    if seen.amount_of_usual >= 200:
        return f"the amount is {seen.amount_of_usual // 100} times the payer's average payment"
    if seen.amount_of_greatest > 100:
        return "the amount is larger than any the payer sent in the previous 30 days"
    return ""


def _limit(seen: Features) -> str:
    if seen.just_below_day >= 2:
        return (
            f"{seen.just_below_day} payments at or just below the per-payment limit within 24 hours"
        )
    if seen.amount_of_limit >= 50:
        return f"the amount is {seen.amount_of_limit} % of the per-payment limit"
    return ""


def _same(seen: Features) -> str:
    times = seen.same_amount_day + 1
    return f"the payer sent exactly this amount {times} times within 24 hours" if times >= 2 else ""


def _passes_on(seen: Features) -> str:
    if seen.passed_on < 50 or seen.minutes_since_got == UNKNOWN:
        return ""
    last = _count(seen.minutes_since_got, "minute") if seen.minutes_since_got else "seconds"
    return (
        f"the payer is sending on {min(seen.passed_on, 100)} % of the funds received in the last "
        f"24 hours, {last} after the latest incoming payment"
    )


def _gathers(seen: Features) -> str:
    return (
        f"the payer received funds from {seen.payers_day} accounts within 24 hours"
        if seen.payers_day >= 2
        else ""
    )


def _payer_past(seen: Features) -> str:
    if seen.payer_days == UNKNOWN:
        return "the payer's account has no recent payment history"
    if seen.silent_days >= 14:
        return f"this is the payer's first payment in {seen.silent_days} days"
    return f"the payer's account was first seen {_days(seen.payer_days)} ago" if seen.payer_days < 14 else ""  # fmt: skip


def _payee_gathers(seen: Features) -> str:
    payers, new = seen.payee_payers_day, seen.payee_new_payers_day
    return f"the payee received funds from {payers} accounts within 24 hours, {new} of them for the " "first time" if payers >= 2 else ""  # fmt: skip


def _payee_passes_on(seen: Features) -> str:
    share = min(seen.payee_passed_on, 100)
    return (
        f"the payee sent on {share} % of the funds received in the last 24 hours"
        if share >= 50
        else ""
    )


def _payee_past(seen: Features) -> str:
    if seen.payee_days == UNKNOWN:
        return "the payee's account has no recent payment history"
    return f"the payee's account was first seen {_days(seen.payee_days)} ago" if seen.payee_days < 14 else ""  # fmt: skip


def _refused(seen: Features) -> str:
    times = seen.refused_day
    return f"the payer had {_count(times, 'payment')} rejected within 24 hours" if times else ""


def _spread(seen: Features) -> str:
    return (
        f"the payer paid {seen.payees_day} different payees within 24 hours"
        if seen.payees_day >= 3
        else ""
    )


def _back(seen: Features) -> str:
    return (
        "funds are flowing back: the payee paid the payer within the last 24 hours"
        if seen.comes_back
        else ""
    )


def _threshold(seen: Features) -> str:
    if seen.near_threshold_week >= 2:
        return f"{seen.near_threshold_week} payments just below the legal threshold within a week"
    if seen.amount_of_threshold >= 10:
        return f"the amount is {seen.amount_of_threshold} % of the legal threshold"
    return ""


def _outflow(seen: Features) -> str:
    share = seen.out_week_of_threshold
    if share < max(25, 2 * seen.amount_of_threshold):
        return ""
    return f"the payer sent {share} % of the legal threshold within a week"


def _inflow(seen: Features) -> str:
    if seen.new_payers_week >= 2:
        return f"the payer received funds from {seen.new_payers_week} new payers within a week"
    share = seen.in_week_of_threshold
    return f"the payer received {share} % of the legal threshold within a week" * (share >= 50)


def _pair(seen: Features) -> str:
    if not seen.pair_payments_month:
        return ""
    text = (
        f"{seen.pair_payments_month + 1} payments to this payee within 30 days make up "
        f"{seen.pair_share_month} % of the payer's outflow"
    )
    return text + ", and this one is the largest" * (seen.amount_of_pair_greatest > 100)


def _kinds(seen: Features) -> str:
    if seen.payee_kind != CustomerKind.PERSON:
        return ""
    if seen.payer_kind == CustomerKind.BUSINESS:
        return "a business is paying a personal account"
    return "the payee is a personal account"


def _dormant(seen: Features) -> str:
    days = seen.dormant_days
    return f"the payer's account was unused for {days} days until recently" * (days >= 14)


def _payee_week(seen: Features) -> str:
    if (near := seen.payee_near_threshold_week) >= 2:
        return f"the payee received {near} payments just below the legal threshold within a week"
    if (new := seen.payee_new_payers_week) >= 2:
        return f"the payee received funds from {new} new payers within a week"
    days = seen.payee_dormant_days
    return f"the payee's account was unused for {days} days until recently" * (days >= 14)


_PAIR: Final = (
    "pair_payments_week",
    "pair_payments_month",
    "pair_week_of_threshold",
    "pair_month_of_threshold",
    "pair_share_month",
    "amount_of_pair_greatest",
)
_PAYEE_WEEK: Final = (
    "payee_near_threshold_week",
    "payee_in_day_of_threshold",
    "payee_in_week_of_threshold",
    "payee_new_payers_week",
    "payee_payers_month",
    "payee_dormant_days",
)
_TOPICS: Final[tuple[tuple[tuple[str, ...], Callable[[Features], str]], ...]] = (
    (("sent_hour", "sent_day", "sent_usual"), _speed),
    (("new_payees_hour", "new_payees_day", "new_payees_month"), _new_payees),
    (("payee_known_days", "pair_age_hours"), _payee),
    (("amount_of_usual", "amount_of_greatest"), _amount),
    (("amount_of_limit", "just_below_day"), _limit),
    (("same_amount_day",), _same),
    (("passed_on", "minutes_since_got", "passed_on_week", "amount_of_last_received"), _passes_on),
    (("payers_day",), _gathers),
    (("payer_days", "silent_days"), _payer_past),
    (("payee_payers_day", "payee_new_payers_day"), _payee_gathers),
    (("payee_passed_on", "payee_payees_day", "payee_passed_on_week"), _payee_passes_on),
    (("payee_days",), _payee_past),
    (("refused_day",), _refused),
    (("payees_day",), _spread),
    (("comes_back", "pair_returned_month"), _back),
    (("amount_of_threshold", "near_threshold_day", "near_threshold_week"), _threshold),
    (("out_day_of_threshold", "out_week_of_threshold"), _outflow),
    (("in_day_of_threshold", "in_week_of_threshold", "new_payers_week"), _inflow),
    (_PAIR, _pair),
    (("payer_kind", "payee_kind"), _kinds),
    (("dormant_days",), _dormant),
    (_PAYEE_WEEK, _payee_week),
)
"""Groups of related features, each with the function that turns the group into one reason."""
_OF_PAYEE: Final = (_payee_gathers, _payee_passes_on, _payee_past, _payee_week, _kinds)


def _often(in_100_days: int) -> str:
    """Format a count per 100 days as a rate, such as `1 a week`."""
    if in_100_days >= 100:
        return f"{round(in_100_days / 100)} a day"
    if in_100_days >= 14:
        return f"{round(in_100_days * 7 / 100)} a week"
    return f"{round(in_100_days * 30 / 100)} a month" if in_100_days >= 2 else "none"


def _days(number: int) -> str:
    return _count(number, "day") if number else "less than a day"


def _count(number: int, what: str) -> str:
    return f"{number} {what}{'' if number == 1 else 's'}"
