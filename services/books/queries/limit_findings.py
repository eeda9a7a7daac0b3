"""Describes the findings of limit rows and restrictions, from the registry of measures.

Callers remove the findings that the viewer may not see before they use this module.
"""

from typing import Any

from tallystick.contracts.aml.measures import row_rule
from tallystick.contracts.aml.profile import MISSING
from tallystick.network.proofs.aml_findings import DECISIONS, Finding2, Unit
from tallystick.network.wire.transactions.controls import RestrictionFlag
from tallystick.services.books.queries.rejection_advice import money
from tallystick.services.books.view_models import Asset
from tallystick.wallet.core.change_description import score


def finding_document(finding: Finding2) -> dict[str, Any]:
    """Serialize a finding for the API and the Kafka relay. Its numbers are in `unit`."""
    rule = row_rule(finding.rule)
    return {
        "rule": f"R{finding.rule}",
        "version": finding.version,
        "decision": DECISIONS[finding.outcome],
        "observed_minor": str(finding.observed),
        "threshold_minor": str(finding.threshold),
        "headroom_minor": str(finding.headroom),
        "measure": "restriction" if rule is None else rule.measure.name,
        "unit": (Unit.COUNT if rule is None else rule.measure.unit).name.lower(),
        "source": None if rule is None else rule.source.name.lower(),
        "per_customer": rule is not None and rule.per_customer,
        "window_s": finding.window_s,
    }


def flag_names(flags: int) -> list[str]:
    """Return the names of a restriction's flags, such as `no_debits`."""
    return [name.lower() for name, flag in RestrictionFlag.__members__.items() if flags & flag]


def describe_limit_finding(finding: Finding2, asset: Asset) -> str:
    """Describe a finding in one sentence.

    Example: `The customer's amount sent in 7 days is 5,200.00 USD; the bank's limit is 5,000.00
    USD.`
    """
    rule = row_rule(finding.rule)
    if rule is None:
        flags = ", ".join(flag_names(finding.observed)).replace("_", " ")
        return f"The account is restricted: {flags}."
    measure = rule.measure
    if measure.attested and finding.observed == MISSING:
        return f"No result was provided for: {measure.noun}."
    if not measure.threshold_max:
        return f"The payment has {'a' if finding.observed else 'no'} {measure.noun}."

    def written(value: int) -> str:
        if measure.unit is Unit.MINOR:
            return f"{money(value, asset.exponent)} {asset.code}"
        return score(value) if measure.unit is Unit.BASIS_POINTS else f"{value:,}"

    hours = finding.window_s // 3600
    period = f" in {hours // 24} days" if hours > 24 else f" in {hours} h" if hours else ""
    whose = "customer's " if rule.per_customer else ""
    return (
        f"The {whose}{measure.noun}{period} is {written(finding.observed)}; the "
        f"{rule.source.name.lower()}'s limit is {written(finding.threshold)}."
    )
