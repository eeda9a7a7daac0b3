"""Alerts for expiring certificates and tokens, at 90, 30 and 7 days before expiry and after it.

Several servers may hold a copy of the same certificate. There is one alert, for the copy that
expires first.
"""

from itertools import pairwise
from typing import Final

from tallystick.common.time_units import DAY_S
from tallystick.deploy.alerts.alert_rule import AlertRule, Severity
from tallystick.server.process.credential_expiry import WARNING_DAYS

_EXPIRY_TIME: Final = "min by (namespace, network, kind, name) (tallystick_expires_seconds)"
_SUMMARY: Final = "The {{ $labels.kind }} of {{ $labels.name }} expires within %d days"


def _build_expiry_alert(days: int, next_days: int) -> AlertRule:
    """Return the alert for certificates and tokens that expire within a given number of days.

    It fires from `days` before expiry until `next_days` before, when the next alert takes over.
    """
    return AlertRule(
        name=f"ExpiresIn{days}Days",
        severity=Severity.TICKET,
        expression=f"{next_days} * {DAY_S} < ({_EXPIRY_TIME} - time()) <= {days} * {DAY_S}",
        duration_s=0,
        summary=_SUMMARY % days,
        description="It expires in {{ $value | humanizeDuration }}.",
        section="Expires",
    )


EXPIRY_ALERTS: Final = (
    *(_build_expiry_alert(*days) for days in pairwise(WARNING_DAYS)),
    AlertRule(
        "Expired",
        Severity.PAGE,
        f"time() - {_EXPIRY_TIME} >= 0",
        0,
        "The {{ $labels.kind }} of {{ $labels.name }} has expired",
        "It expired {{ $value | humanizeDuration }} ago.",
        section="Expires",
    ),
)
