"""Words the ledger's limits and findings for staff, who need not know how they are configured."""

import re
from typing import Final

from tallystick.contracts.aml.measures import MEASURES, decode_rule_number
from tallystick.contracts.aml.measures.assessments import MONITORING
from tallystick.contracts.aml.profile import MISSING
from tallystick.network.proofs.aml_findings import DECISIONS, Finding2
from tallystick.network.wire.transactions.controls import LimitRow
from tallystick.services.books.web.formatting import group_thousands
from tallystick.services.database.queries.limit_findings import (
    describe_limit_finding,
    describe_limit_row,
)
from tallystick.services.database.view_models import Asset

_RESULTS: Final = ("allowed", "reported", "held", "rejected")
_PLAIN_AMOUNT: Final = re.compile(r"(?<![\w.,])\d{4,20}(\.\d+)?(?= [A-Z]{3})")


def describe_finding(finding: Finding2, asset: Asset | None) -> str:
    """Describe a finding in one sentence."""
    rule = decode_rule_number(finding.rule)
    if rule is None or rule.measure is not MONITORING or finding.observed in (0, MISSING):
        return describe_limit_finding(finding, asset)
    result = _RESULTS[finding.outcome]
    return f"A customer limit or monitoring rule of the bank {result} this payment."


def describe_limit(row: LimitRow, asset: Asset) -> str:
    """Describe a limit row, with its waiting time in seconds."""
    text = describe_limit_row(row, asset)
    if row.measure not in MEASURES or not MEASURES[row.measure].attested:
        return text
    rule, _, _ = text.rpartition(";")
    action = DECISIONS[row.if_missing].lower()
    unit = "second" if row.wait_ms == 1_000 else "seconds"
    deadline = f" after {row.wait_ms / 1_000:g} {unit}" if row.wait_ms else ""
    return f"{rule}; {action} if the check has no result{deadline}"


def group_amounts(text: str) -> str:
    """Add thousands separators to the amounts in an alert's reason."""
    return _PLAIN_AMOUNT.sub(lambda amount: group_thousands(amount[0]), text)
