"""Describes the findings of limit rows and restrictions, from the registry of measures.

Callers remove the findings that the viewer may not see before they use this module.
"""

from collections.abc import Iterable

from msgspec import structs

from tallystick.contracts.aml.explanations import (
    AmountText,
    describe_row,
    explain_control_finding,
    format_quantity,
)
from tallystick.contracts.aml.measures import MEASURES, RESTRICTION_RULE, decode_rule_number
from tallystick.contracts.aml.measures.assessments import SCREENING
from tallystick.network.proofs import history_entries
from tallystick.network.proofs.aml_findings import DECISIONS, Finding2, Unit
from tallystick.network.proofs.receipts import Finding
from tallystick.network.wire.transactions.controls import LimitRow, RestrictionFlag
from tallystick.services.database.queries.rejection_advice import format_money
from tallystick.services.database.view_models import Asset


def serialize_findings(
    basic_findings: Iterable[Finding], limit_findings: Iterable[Finding2]
) -> tuple[history_entries.Finding, ...]:
    """Serialize a payment's findings for the API and the Kafka relay, the basic limits first."""
    return *map(_serialize_basic_finding, basic_findings), *map(
        serialize_limit_finding, limit_findings
    )


def omit_screening(
    findings: Iterable[history_entries.Finding],
) -> tuple[history_entries.Finding, ...]:
    """Return findings without those of sanctions screening, for events that leave the service."""
    return tuple(finding for finding in findings if finding.measure != SCREENING.name)


def _serialize_basic_finding(finding: Finding) -> history_entries.Finding:
    return history_entries.Finding(
        rule=f"R{finding.rule:02}",
        version=finding.version,
        decision=DECISIONS[finding.outcome],
        observed_minor=str(finding.observed_minor),
        threshold_minor=str(finding.threshold_minor),
        headroom_minor=str(finding.headroom_minor),
    )


def serialize_limit_finding(finding: Finding2) -> history_entries.Finding:
    """Serialize the finding of a limit row or restriction. Its numbers are in `unit`."""
    rule = decode_rule_number(finding.rule)
    document = history_entries.Finding(
        rule=f"R{finding.rule:02}",
        version=finding.version,
        decision=DECISIONS[finding.outcome],
        observed_minor=str(finding.observed),
        threshold_minor=str(finding.threshold),
        headroom_minor=str(finding.headroom),
    )
    if rule is None and finding.rule != RESTRICTION_RULE:
        return document
    unit = Unit.COUNT if rule is None else rule.measure.unit
    return structs.replace(
        document,
        measure="restriction" if rule is None else rule.measure.name,
        unit=unit.name.lower(),
        source=None if rule is None else rule.source.name.lower(),
        per_customer=rule is not None and rule.per_customer,
        window_s=finding.window_s,
    )


def flag_names(flags: int) -> list[str]:
    """Return the names of a restriction's flags, such as `no_debits`."""
    return [name.lower() for name, flag in RestrictionFlag.__members__.items() if flags & flag]


def make_amount_formatter(asset: Asset | None) -> AmountText:
    """Return a function that formats minor units of an asset."""
    if asset is None:
        return lambda amount_minor: f"{amount_minor:,} minor units"
    return lambda amount_minor: f"{format_money(amount_minor, asset.exponent)} {asset.code}"


def describe_limit_finding(finding: Finding2, asset: Asset | None) -> str:
    """Describe a finding and its result in one sentence."""
    return (
        explain_control_finding(finding, make_amount_formatter(asset))
        or "A rule of a later release applied."
    )


def describe_limit_row(row: LimitRow, asset: Asset) -> str:
    """Describe a limit row, such as `reject if the balance exceeds 500.00 USD`."""
    return describe_row(row, make_amount_formatter(asset))


def format_limit_quantity(row: LimitRow, value: int, asset: Asset) -> str:
    return format_quantity(MEASURES[row.measure], value, make_amount_formatter(asset))
