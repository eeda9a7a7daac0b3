"""Alerts for expiring certificates and tokens, at 90, 30 and 7 days before expiry and after it.

Several servers may hold a copy of the same certificate. There is one alert, for the copy that
expires first.
"""

from itertools import pairwise
from typing import Final

from tallystick.cli.alerts.alert_rule import Alarm, Severity
from tallystick.server.process.credential_expiry import DAY_S, WARNING_DAYS

_ENDS: Final = "min by (network, kind, name) (tallystick_expires_seconds)"
_SUMMARY: Final = "The {{ $labels.kind }} of {{ $labels.name }} expires within %d days"


def _expires(days: int, next_days: int) -> Alarm:
    """Return the alert for certificates and tokens that expire within a given number of days.

    It fires from `days` before expiry until `next_days` before, when the next alert takes over.
    """
    return Alarm(
        f"ExpiresIn{days}Days",
        Severity.TICKET,
        f"{next_days} * {DAY_S} < ({_ENDS} - time()) <= {days} * {DAY_S}",
        0,
        _SUMMARY % days,
        "It expires in {{ $value | humanizeDuration }}.",
        section="Expires",
    )


EXPIRY_ALARMS: Final = (
    *(_expires(*days) for days in pairwise(WARNING_DAYS)),
    Alarm(
        "Expired",
        Severity.PAGE,
        f"time() - {_ENDS} >= 0",
        0,
        "The {{ $labels.kind }} of {{ $labels.name }} has expired",
        "It expired {{ $value | humanizeDuration }} ago.",
        section="Expires",
    ),
)
