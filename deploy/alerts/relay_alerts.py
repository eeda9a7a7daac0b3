"""Alerts for the relay, which publishes payments to Kafka. While it is down, payments still settle
and no events are lost.
"""

from typing import Final

from tallystick.deploy.alerts.alert_rule import AlertRule, Severity

RELAY_ALARMS: Final = (
    AlertRule(
        "RelayDown",
        Severity.TICKET,
        'up{tallystick="relay"} == 0',
        60,
        "{{ $labels.node }} is not responding",
        "No response from {{ $labels.instance }}. Consumers of the topic are not receiving "
        "payment events.",
    ),
    AlertRule(
        "RelayWaits",
        Severity.TICKET,
        "tallystick_relay_publishes == 0",
        300,
        "{{ $labels.node }} is not publishing",
        "See its /readyz for the reason. It will resume automatically.",
    ),
    AlertRule(
        "RelayBehind",
        Severity.TICKET,
        "tallystick_relay_lag_seconds > 60",
        300,
        "{{ $labels.node }} is lagging behind the books service",
        "The topic's latest event is {{ $value | humanizeDuration }} older than the books "
        "service's latest block.",
    ),
)
