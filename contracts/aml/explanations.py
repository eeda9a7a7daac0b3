"""Formats AML findings and limit rows as human-readable text. It has no effect on payment outcomes.

The text for limit rows is derived from the measure registry. It is for banks and supervisors, and
a customer may see only the description of a `visible` row.
"""

from collections.abc import Callable
from typing import Final, TypeAlias

from tallystick.contracts.aml.counters import SPANS
from tallystick.contracts.aml.measures import MEASURES, RESTRICTION_RULE, Source, decode_rule_number
from tallystick.contracts.aml.measures.definition import Measure
from tallystick.contracts.aml.profile import MISSING
from tallystick.contracts.aml.rule_outcome import MISSING_VERSION, RuleOutcome
from tallystick.contracts.aml.rules.fraud_score import NO_SCORE, R28
from tallystick.contracts.aml.rules.per_payment import R01, R02
from tallystick.contracts.aml.rules.rolling_total import R04
from tallystick.network.proofs.aml_findings import Finding2, Unit
from tallystick.network.proofs.control_records import IncomingFinding
from tallystick.network.proofs.receipts import Finding
from tallystick.network.wire.money import format_amount
from tallystick.network.wire.transactions.controls import LimitRow, Period, RestrictionFlag

AmountText: TypeAlias = Callable[[int], str]
"""Formats minor units of the asset in question, such as "1,000.00 USD"."""

PERIODS: Final[dict[int, str]] = {
    Period.HOUR: "1 hour",
    Period.DAY: "24 hours",
    Period.WEEK: "7 days",
    Period.MONTH: "31 days",
}
RESTRICTIONS: Final = {
    RestrictionFlag.REVIEW: "under review",
    RestrictionFlag.NO_DEBITS: "debits stopped",
    RestrictionFlag.NO_CREDITS: "credits stopped",
    RestrictionFlag.CLOSED: "closed",
    RestrictionFlag.BLOCK_AMOUNT: "amount blocked",
}

_ACTIONS: Final = ("allow", "report", "hold", "reject")
_RESULTS: Final = ("allowed", "reported", "needs review", "rejected")
_SOURCES: Final = {
    Source.NETWORK: "Network rule",
    Source.BANK: "Bank rule",
    Source.ACCOUNT: "Account rule",
}
_PERIOD_OF_WINDOW: Final = {span.seconds: period for period, span in SPANS.items()}

_RULE_SUBJECTS = {
    R01: "amount of a single payment",
    R02: "amount eligible for manual review",
    R04: "24-hour total, counted in whole hours and so covering up to 25 hours",
}


def explain_finding(finding: Finding) -> str:
    """Describe an AML finding in one sentence: rule, version, observed value, limit and
    headroom.
    """
    rule_code = f"R{finding.rule:02d}"
    if finding.version == MISSING_VERSION:
        return f"{rule_code}: no limit is set for this asset and tier, so payments are not allowed."
    if finding.rule == R28:
        observation = (
            "no fraud score"
            if finding.observed_minor == NO_SCORE
            else f"a fraud score of {finding.observed_minor}"
        )
        return (
            f"{rule_code} version {finding.version} observed {observation} against a threshold of "
            f"{finding.threshold_minor} basis points: {RuleOutcome(finding.outcome).name}."
        )
    return (
        f"{rule_code} version {finding.version} observed {finding.observed_minor} against a limit "
        f"of {finding.threshold_minor} minor units "
        f"({_RULE_SUBJECTS.get(finding.rule, 'see the catalogue')}): "
        f"{RuleOutcome(finding.outcome).name}, headroom {finding.headroom_minor}."
    )


def format_quantity(measure: Measure, value: int, format_minor: AmountText) -> str:
    """Format a threshold or an observed value in the measure's unit."""
    if measure.unit is Unit.MINOR:
        return format_minor(value)
    if measure.unit is Unit.BASIS_POINTS:
        return f"{format_amount(value, 2).rstrip('0').rstrip('.')} %"
    return f"{value:,}"


def format_row_measure(measure: Measure, period: int, per_customer: bool) -> str:
    """Name what a row measures, such as "amount sent per customer in 31 days"."""
    scope = " per customer" if per_customer else ""
    if period:
        return f"{measure.noun}{scope} in {PERIODS[period]}"
    return f"{measure.noun}{' in one payment' if len(measure.periods) > 1 else scope}"


def describe_row(row: LimitRow, format_minor: AmountText) -> str:
    """Describe a limit row, such as "reject if the balance exceeds 500.00 USD"."""
    measure = MEASURES.get(row.measure)
    if measure is None:
        return f"measure {row.measure}, which this release cannot read"
    subject = format_row_measure(measure, row.period, row.per_customer)
    threshold = format_quantity(measure, row.threshold, format_minor)
    if not measure.threshold_max:
        condition = f"on a {subject}"
    elif measure.trips_at_threshold:
        condition = f"if the {subject} is {threshold} or more"
    else:
        condition = f"if the {subject} exceeds {threshold}"
    text = f"{_ACTIONS[row.action]} {condition}"
    if measure.attested:
        return f"{text}; {_ACTIONS[row.if_missing]} without a result within {row.wait_ms} ms"
    return f"{text} (visible to the customer)" if row.visible else text


def format_restrictions(flags: int) -> str:
    """Name the `RestrictionFlag` values in `flags`."""
    return ", ".join(text for flag, text in RESTRICTIONS.items() if flags & flag)


def explain_control_finding(
    finding: Finding2 | IncomingFinding, format_minor: AmountText
) -> str | None:
    """Describe the finding of a limit row or restriction in one sentence.

    Return None for any other finding.
    """
    result = _RESULTS[finding.outcome]
    if finding.rule == RESTRICTION_RULE:
        return f"Restriction ({format_restrictions(finding.observed)}): {result}."
    rule = decode_rule_number(finding.rule)
    if rule is None:
        return None
    measure = rule.measure
    period = _PERIOD_OF_WINDOW.get(finding.window_s, Period.PAYMENT)
    subject = format_row_measure(measure, period, rule.per_customer)
    if measure.attested and finding.observed == MISSING:
        observation = f"the check for a {subject} gave no result"
    elif not measure.threshold_max:
        observation = f"{'a' if finding.observed else 'no'} {subject}"
    else:
        observed = format_quantity(measure, finding.observed, format_minor)
        threshold = format_quantity(measure, finding.threshold, format_minor)
        observation = f"the {subject} is {observed}, against a threshold of {threshold}"
    return f"{_SOURCES[rule.source]}: {observation}: {result}."
