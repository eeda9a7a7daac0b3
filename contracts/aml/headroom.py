"""Computes how much an account can still send under its AML limits.

The result is informational and has no effect on payment outcomes.
"""

from dataclasses import dataclass

from tallystick.contracts.aml.active_limits import NO_LIMITS, ActiveRules
from tallystick.contracts.aml.rolling_window import Window, hours_since_epoch


@dataclass(frozen=True, slots=True)
class Headroom:
    """An account's remaining AML allowance for one asset, in minor units.

    A limit is None if its rule is not configured, in which case nothing can be sent.
    """

    asset: str
    cap_minor: int | None
    limit_minor: int | None
    sent_minor: int
    headroom_minor: int
    """The largest payment that both limits currently allow."""


def compute_headroom(
    rules: ActiveRules,
    tier: int,
    window: Window | None,
    asset: str,
    time_ms: int,
    deferred_minor: int = 0,
) -> Headroom:
    """Return how much of `asset` an account of `tier` can still send at block time `time_ms`.

    `window` holds the amounts that the account has sent so far. `deferred_minor` is the total
    of its reserved and queued payments in the last 24 hours, which the window leaves out.
    """
    limits = rules.get((asset, tier), NO_LIMITS)
    sent_minor = 0 if window is None else window.sent_minor(hours_since_epoch(time_ms))
    sent_minor += deferred_minor
    cap_minor = None if limits.cap is None else limits.cap.limit_minor
    limit_minor = None if limits.rolling is None else limits.rolling.limit_minor
    headroom_minor = 0
    if cap_minor is not None and limit_minor is not None:
        headroom_minor = max(0, min(cap_minor, limit_minor - sent_minor))
    return Headroom(asset, cap_minor, limit_minor, sent_minor, headroom_minor)
