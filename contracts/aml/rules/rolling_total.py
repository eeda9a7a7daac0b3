"""AML rules on the total sent over a period. The only such rule is the 24-hour limit (R04).

The total includes the current payment. `tallystick.contracts.aml.rolling_window` maintains the
totals, and `tallystick.contracts.aml.headroom` computes the remaining allowance.
"""

from typing import Final

from msgspec import Struct

from tallystick.contracts.aml.rule_outcome import ALLOW, HOLD, MISSING_VERSION
from tallystick.network.proofs.receipts import Finding
from tallystick.network.wire.bounds import AMOUNT_MINOR_MAX

R04: Final = 4


class RollingTotal(Struct, frozen=True, gc=False):
    """Rule R04: the maximum that an account may send in 24 hours, for one asset and tier."""

    version: int
    limit_minor: int


def check_rolling_total(rule: RollingTotal | None, amount_minor: int, sent_minor: int) -> Finding:
    """Check a payment against the payer's 24-hour limit (R04).

    The outcome is ALLOW if the total stays within the limit, and HOLD if it does not or no limit is
    set. `sent_minor` is the total before this payment. The headroom is what the payer can still
    send; it accounts for this payment only if the payment is allowed. The comparison is exact, but
    the reported total saturates at 2**63 - 1.
    """
    total_minor = sent_minor + amount_minor
    if rule is None:
        return Finding(R04, MISSING_VERSION, HOLD, min(AMOUNT_MINOR_MAX, total_minor), 0, 0)
    limit = rule.limit_minor
    if total_minor <= limit:
        return Finding(R04, rule.version, ALLOW, total_minor, limit, limit - total_minor)
    capped_total = min(AMOUNT_MINOR_MAX, total_minor)
    headroom = max(0, limit - sent_minor)
    return Finding(R04, rule.version, HOLD, capped_total, limit, headroom)
