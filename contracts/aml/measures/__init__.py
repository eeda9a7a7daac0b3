"""The registry of measures, the validity of a limit row, and the rule numbers in findings.

To add a measure, define it in a module of this package, list it in `MEASURES`, and add its number
to `Level.measures` of a new protocol level.
"""

from collections.abc import Collection
from enum import IntEnum
from typing import Final, NamedTuple

from tallystick.contracts.aml.measures import assessments, balance, totals
from tallystick.contracts.aml.measures.definition import Measure
from tallystick.contracts.aml.rule_outcome import RuleOutcome
from tallystick.network.wire.transactions.controls import LimitRow, Period

MEASURES: Final[dict[int, Measure]] = {
    measure.number: measure
    for measure in (
        totals.SENT_AMOUNT,
        totals.SENT_COUNT,
        totals.RECEIVED_AMOUNT,
        totals.RECEIVED_COUNT,
        balance.BALANCE,
        assessments.FRAUD_SCORE,
        assessments.SCREENING,
        assessments.MONITORING,
    )
}

RESTRICTION_RULE: Final = 400
"""The rule number of a finding about a restriction. It observes the `RestrictionFlag` values."""

_PER_CUSTOMER: Final = 50


class Source(IntEnum):
    """Where a limit row comes from."""

    NETWORK = 1
    BANK = 2
    ACCOUNT = 3
    """The bank set the row for this account alone."""


class RowRule(NamedTuple):
    """What a finding's rule number says about the limit row that produced it."""

    source: Source
    per_customer: bool
    measure: Measure


def encode_rule_number(source: Source, row: LimitRow) -> int:
    """Return the rule number of a row's findings: 100 × source, + 50 per customer, + measure."""
    return 100 * source + _PER_CUSTOMER * row.per_customer + row.measure


def decode_rule_number(number: int) -> RowRule | None:
    """Decode a finding's rule number, or return None if it is not that of a known limit row."""
    source, rest = divmod(number, 100)
    measure = MEASURES.get(rest % _PER_CUSTOMER)
    if measure is None or source not in tuple(Source):
        return None
    return RowRule(Source(source), rest >= _PER_CUSTOMER, measure)


def find_row_error(row: LimitRow, measures: Collection[int] = MEASURES) -> str | None:
    """Return why a limit row is invalid at a level that has `measures`, or None if it is valid."""
    if row.measure not in measures:
        return f"measure {row.measure} does not exist at this protocol level"
    measure = MEASURES[row.measure]
    if row.period not in measure.periods:
        return f"{measure.name} cannot be limited per {Period(row.period).name.lower()}"
    if row.action not in measure.actions:
        return f"a {measure.name} limit cannot {RuleOutcome(row.action).name.lower()} a payment"
    if row.threshold > measure.threshold_max:
        return f"the threshold of {measure.name} must be at most {measure.threshold_max}"
    if measure.attested and (row.visible or row.per_customer):
        return f"a {measure.name} limit cannot be visible to customers or counted per customer"
    if not measure.attested and (row.if_missing or row.wait_ms):
        return f"{measure.name} is never missing, so the limit cannot say what to do without it"
    if row.visible and row.action != RuleOutcome.REJECT:
        return "only a limit that rejects can be visible: reports and reviews are confidential"
    return None
