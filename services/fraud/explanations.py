"""Explains a fraud score in plain language, with up to five reasons that compare the payment with
normal behaviour.

The explanations are for officers. They are never shown to customers, because they would tell a
fraudster how to avoid detection.
"""

from collections.abc import Callable, Sequence
from typing import Final

from tallystick.services.database.tables.fraud import Reason
from tallystick.services.fraud.features import NAMES, UNKNOWN, Features
from tallystick.services.fraud.payment_record import CustomerKind

REASONS_MAX: Final = 5


def explain_score(features: Features, weights: Sequence[float]) -> tuple[Reason, ...]:
    """Return the main reasons for a payment's fraud score in plain language, strongest first.

    There are at most `REASONS_MAX`. `weights` comes from
    `models.score_scale.Model.feature_contributions`.
    """
    weight_by_name = dict(zip(NAMES, weights, strict=True))
    topics = [
        (sum(weight_by_name[name] for name in names), describe) for names, describe in _TOPICS
    ]
    topics.sort(key=lambda topic: -topic[0])
    reasons = (
        Reason(describe(features), describe in _PAYEE_TOPICS)
        for topic_weight, describe in topics
        if topic_weight > 0
    )
    return tuple(reason for reason in reasons if reason.text)[:REASONS_MAX]


def _describe_velocity(features: Features) -> str:
    usual_text = f"; usually {_format_rate(features.sent_usual)}" if features.sent_usual else ""
    if features.sent_hour >= 2:
        return f"the payer made {features.sent_hour + 1} payments within an hour{usual_text}"
    return (
        f"the payer made {features.sent_day + 1} payments within 24 hours{usual_text}"
        if features.sent_day >= 2
        else ""
    )


def _describe_new_payees(features: Features) -> str:
    is_new = features.payee_known_days == UNKNOWN
    hour_count, day_count = features.new_payees_hour + is_new, features.new_payees_day + is_new
    usual_rate = _format_rate(features.new_payees_month * 10 // 3)
    if hour_count >= 2:
        return f"{hour_count} new payees within an hour; usually {usual_rate}"
    return f"{day_count} new payees within 24 hours; usually {usual_rate}" if day_count >= 2 else ""


def _describe_payee_age(features: Features) -> str:
    if features.payee_known_days == UNKNOWN:
        return "the payer has never paid this payee before"
    return (
        f"the payer first paid this payee {_format_days(features.payee_known_days)} ago"
        if features.payee_known_days < 14
        else ""
    )


def _describe_amount(features: Features) -> str:
    if features.amount_of_usual >= 200:
        return f"the amount is {features.amount_of_usual // 100} times the payer's average payment"
    if features.amount_of_greatest > 100:
        return "the amount is larger than any the payer sent in the previous 30 days"
    return ""


def _describe_limit_proximity(features: Features) -> str:
    if features.just_below_day >= 2:
        return f"{features.just_below_day} payments at or just below the per-payment limit within 24 hours"
    if features.amount_of_limit >= 50:
        return f"the amount is {features.amount_of_limit} % of the per-payment limit"
    return ""


def _describe_repeated_amount(features: Features) -> str:
    count = features.same_amount_day + 1
    return f"the payer sent exactly this amount {count} times within 24 hours" if count >= 2 else ""


def _describe_pass_through(features: Features) -> str:
    if features.passed_on < 50 or features.minutes_since_got == UNKNOWN:
        return ""
    delay = (
        _pluralize(features.minutes_since_got, "minute")
        if features.minutes_since_got
        else "seconds"
    )
    return (
        f"the payer is sending on {min(features.passed_on, 100)} % of the funds received in the last "
        f"24 hours, {delay} after the latest incoming payment"
    )


def _describe_fan_in(features: Features) -> str:
    return (
        f"the payer received funds from {features.payers_day} accounts within 24 hours"
        if features.payers_day >= 2
        else ""
    )


def _describe_payer_history(features: Features) -> str:
    if features.payer_days == UNKNOWN:
        return "the payer's account has no recent payment history"
    if features.silent_days >= 14:
        return f"this is the payer's first payment in {features.silent_days} days"
    return (
        f"the payer's account was first seen {_format_days(features.payer_days)} ago"
        if features.payer_days < 14
        else ""
    )


def _describe_payee_fan_in(features: Features) -> str:
    payers, new_payers = features.payee_payers_day, features.payee_new_payers_day
    return (
        f"the payee received funds from {payers} accounts within 24 hours, {new_payers} of them for the "
        "first time"
        if payers >= 2
        else ""
    )


def _describe_payee_pass_through(features: Features) -> str:
    share = min(features.payee_passed_on, 100)
    return (
        f"the payee sent on {share} % of the funds received in the last 24 hours"
        if share >= 50
        else ""
    )


def _describe_payee_history(features: Features) -> str:
    if features.payee_days == UNKNOWN:
        return "the payee's account has no recent payment history"
    return (
        f"the payee's account was first seen {_format_days(features.payee_days)} ago"
        if features.payee_days < 14
        else ""
    )


def _describe_rejections(features: Features) -> str:
    count = features.refused_day
    return f"the payer had {_pluralize(count, 'payment')} rejected within 24 hours" if count else ""


def _describe_fan_out(features: Features) -> str:
    return (
        f"the payer paid {features.payees_day} different payees within 24 hours"
        if features.payees_day >= 3
        else ""
    )


def _describe_return_flow(features: Features) -> str:
    return (
        "funds are flowing back: the payee paid the payer within the last 24 hours"
        if features.comes_back
        else ""
    )


def _describe_threshold_proximity(features: Features) -> str:
    if features.near_threshold_week >= 2:
        return (
            f"{features.near_threshold_week} payments just below the legal threshold within a week"
        )
    if features.amount_of_threshold >= 10:
        return f"the amount is {features.amount_of_threshold} % of the legal threshold"
    return ""


def _describe_outflow(features: Features) -> str:
    share = features.out_week_of_threshold
    if share < max(25, 2 * features.amount_of_threshold):
        return ""
    return f"the payer sent {share} % of the legal threshold within a week"


def _describe_inflow(features: Features) -> str:
    if features.new_payers_week >= 2:
        return f"the payer received funds from {features.new_payers_week} new payers within a week"
    share = features.in_week_of_threshold
    if share >= 50:
        return f"the payer received {share} % of the legal threshold within a week"
    return ""


def _describe_pair_history(features: Features) -> str:
    if not features.pair_payments_month:
        return ""
    text = (
        f"{features.pair_payments_month + 1} payments to this payee within 30 days make up "
        f"{features.pair_share_month} % of the payer's outflow"
    )
    if features.amount_of_pair_greatest > 100:
        text += ", and this one is the largest"
    return text


def _describe_customer_kinds(features: Features) -> str:
    if features.payee_kind != CustomerKind.PERSON:
        return ""
    if features.payer_kind == CustomerKind.BUSINESS:
        return "a business is paying a personal account"
    return "the payee is a personal account"


def _describe_dormancy(features: Features) -> str:
    days = features.dormant_days
    return f"the payer's account was unused for {days} days until recently" if days >= 14 else ""


def _describe_payee_week(features: Features) -> str:
    if (near_count := features.payee_near_threshold_week) >= 2:
        return (
            f"the payee received {near_count} payments just below the legal threshold within a week"
        )
    if (new_payers := features.payee_new_payers_week) >= 2:
        return f"the payee received funds from {new_payers} new payers within a week"
    days = features.payee_dormant_days
    return f"the payee's account was unused for {days} days until recently" if days >= 14 else ""


_PAIR_FEATURES: Final = (
    "pair_payments_week",
    "pair_payments_month",
    "pair_week_of_threshold",
    "pair_month_of_threshold",
    "pair_share_month",
    "amount_of_pair_greatest",
)
_PAYEE_WEEK_FEATURES: Final = (
    "payee_near_threshold_week",
    "payee_in_day_of_threshold",
    "payee_in_week_of_threshold",
    "payee_new_payers_week",
    "payee_payers_month",
    "payee_dormant_days",
)
_TOPICS: Final[tuple[tuple[tuple[str, ...], Callable[[Features], str]], ...]] = (
    (("sent_hour", "sent_day", "sent_usual"), _describe_velocity),
    (("new_payees_hour", "new_payees_day", "new_payees_month"), _describe_new_payees),
    (("payee_known_days", "pair_age_hours"), _describe_payee_age),
    (("amount_of_usual", "amount_of_greatest"), _describe_amount),
    (("amount_of_limit", "just_below_day"), _describe_limit_proximity),
    (("same_amount_day",), _describe_repeated_amount),
    (
        ("passed_on", "minutes_since_got", "passed_on_week", "amount_of_last_received"),
        _describe_pass_through,
    ),
    (("payers_day",), _describe_fan_in),
    (("payer_days", "silent_days"), _describe_payer_history),
    (("payee_payers_day", "payee_new_payers_day"), _describe_payee_fan_in),
    (("payee_passed_on", "payee_payees_day", "payee_passed_on_week"), _describe_payee_pass_through),
    (("payee_days",), _describe_payee_history),
    (("refused_day",), _describe_rejections),
    (("payees_day",), _describe_fan_out),
    (("comes_back", "pair_returned_month"), _describe_return_flow),
    (
        ("amount_of_threshold", "near_threshold_day", "near_threshold_week"),
        _describe_threshold_proximity,
    ),
    (("out_day_of_threshold", "out_week_of_threshold"), _describe_outflow),
    (("in_day_of_threshold", "in_week_of_threshold", "new_payers_week"), _describe_inflow),
    (_PAIR_FEATURES, _describe_pair_history),
    (("payer_kind", "payee_kind"), _describe_customer_kinds),
    (("dormant_days",), _describe_dormancy),
    (_PAYEE_WEEK_FEATURES, _describe_payee_week),
)
"""Groups of related features, each with the function that turns the group into one reason."""
_PAYEE_TOPICS: Final = (
    _describe_payee_fan_in,
    _describe_payee_pass_through,
    _describe_payee_history,
    _describe_payee_week,
    _describe_customer_kinds,
)


def _format_rate(per_100_days: int) -> str:
    """Format a count per 100 days as a rate, such as `1 a week`."""
    if per_100_days >= 100:
        return f"{round(per_100_days / 100)} a day"
    if per_100_days >= 14:
        return f"{round(per_100_days * 7 / 100)} a week"
    return f"{round(per_100_days * 30 / 100)} a month" if per_100_days >= 2 else "none"


def _format_days(days: int) -> str:
    return _pluralize(days, "day") if days else "less than a day"


def _pluralize(count: int, noun: str) -> str:
    return f"{count} {noun}{'' if count == 1 else 's'}"
