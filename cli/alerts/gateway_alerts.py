"""Alerts for a bank's ISO 20022 gateway. While it is down, the bank's payment hub cannot send
payments and other gateways cannot pay its customers.
"""

from typing import Final

from tallystick.cli.alerts.alert_rule import AlertRule, Severity

HUB_ALARMS: Final = (
    AlertRule(
        "HubDown",
        Severity.PAGE,
        'up{tallystick="hub"} == 0',
        60,
        "{{ $labels.node }} is not responding",
        "No response from {{ $labels.instance }}. This bank's ISO 20022 payments are not "
        "being processed, and payments from other gateways are delayed.",
    ),
    AlertRule(
        "MessagesWait",
        Severity.TICKET,
        "tallystick_iso_oldest_seconds > 3600",
        300,
        "A message at {{ $labels.node }} has no final status",
        "The oldest pending message has been waiting for {{ $value | humanizeDuration }}.",
    ),
)
