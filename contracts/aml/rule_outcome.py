"""The four outcomes of an AML rule, by increasing severity: ALLOW, REPORT, HOLD, REJECT.

A rule produces one `Finding` per payment, which is recorded in the receipt. Every node must compute
the same finding, so rules use only integers and never read a clock.

The rules are in `tallystick.contracts.aml.rules`, their activation heights in
`tallystick.contracts.aml.active_limits`, and the combination of findings in
`tallystick.contracts.aml.evaluation`.
"""

from enum import IntEnum
from typing import Final


class RuleOutcome(IntEnum):
    """The action that an AML rule requests for a payment. Larger values are more severe."""

    ALLOW = 0
    REPORT = 1
    HOLD = 2
    REJECT = 3


# Plain integers for the hot path, because comparing IntEnum members is ten times slower.
ALLOW: Final = int(RuleOutcome.ALLOW)
REPORT: Final = int(RuleOutcome.REPORT)
HOLD: Final = int(RuleOutcome.HOLD)
REJECT: Final = int(RuleOutcome.REJECT)

MISSING_VERSION: Final = 0
"""The value of `Finding.version` when the rule is not configured. Real versions start at 1."""
