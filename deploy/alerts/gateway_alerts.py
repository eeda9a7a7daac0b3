"""Alerts for a bank's ISO 20022 gateway. While it is down, the bank's payment hub cannot send
payments and other gateways cannot pay its customers.
"""

from typing import Final

from tallystick.deploy.alerts.alert_rule import AlertRule, Severity

_REJECTED: Final = (
    "sum by (namespace, network, node) (increase(tallystick_iso_rejections_total[10m]))"
)
_SETTLED: Final = (
    "sum by (namespace, network, node) (increase(tallystick_iso_settlement_seconds_count[10m]))"
)

HUB_ALARMS: Final = (
    AlertRule(
        "HubDown",
        Severity.PAGE,
        'up{tallystick="hub"} == 0',
        60,
        "{{ $labels.node }} is not responding",
        "No response from {{ $labels.instance }}. Unless another instance runs, this bank's "
        "ISO 20022 payments are not being processed, and payments from other gateways are delayed.",
    ),
    AlertRule(
        "GatewayNotReady",
        Severity.PAGE,
        "tallystick_iso_ready == 0",
        120,
        "{{ $labels.node }} cannot process messages",
        "See /readyz at {{ $labels.instance }} for the reason. It will resume automatically.",
    ),
    AlertRule(
        "GatewayRejectsPayments",
        Severity.TICKET,
        f"({_REJECTED} >= 10) / ({_REJECTED} + {_SETTLED}) > 0.1",
        120,
        "{{ $labels.node }} is rejecting many payments",
        "{{ $value | humanizePercentage }} of its payments in the last ten minutes were rejected.",
    ),
    AlertRule(
        "GatewayRecordDamaged",
        Severity.TICKET,
        "increase(tallystick_iso_damaged_records_total[1h]) > 0",
        0,
        "{{ $labels.node }} has a damaged record",
        "A stored message or response is corrupt, or contradicts the ledger. See the log.",
    ),
    AlertRule(
        "OffersUnanswered",
        Severity.PAGE,
        'increase(tallystick_iso_offers_total{outcome="unanswered"}[5m]) >= 3',
        60,
        "The payment hub behind {{ $labels.node }} is not answering offers",
        "Instant payments to this bank are being rejected with AB05.",
    ),
    AlertRule(
        "OfferUnapplied",
        Severity.TICKET,
        "increase(tallystick_iso_unapplied_offers_total[1h]) > 0",
        0,
        "{{ $labels.node }} received an instant payment late, or despite a refusal",
        "The money is in the settlement account, and no customer has been credited.",
    ),
    AlertRule(
        "PaymentsPostponed",
        Severity.PAGE,
        "tallystick_iso_postponing == 1",
        60,
        "{{ $labels.node }} is postponing payments",
        "Too many payments are held or queued. Run `tallystick bank check`.",
    ),
    AlertRule(
        "DirectoryStale",
        Severity.TICKET,
        "tallystick_iso_directory_stale == 1",
        300,
        "{{ $labels.node }} lacks the latest participant directory",
        "Payments still follow the previous one. See the log.",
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
