"""Alerts for the fraud scoring service. While it is down, payments follow the ledger's rule for
missing scores.
"""

from typing import Final

from tallystick.deploy.alerts.alert_rule import AlertRule, Severity

_MISSING: Final = (
    'sum by (namespace, network, node) (increase(tallystick_scores_total{result="missing"}[10m]))'
)
_ASKED: Final = "sum by (namespace, network, node) (increase(tallystick_scores_total[10m]))"

FRAUD_ALARMS: Final = (
    AlertRule(
        "FraudDown",
        Severity.PAGE,
        'up{tallystick="fraud"} == 0',
        60,
        "{{ $labels.node }} is not responding",
        "No response from {{ $labels.instance }}. Unless another instance runs, payments that "
        "need screening or a score cannot proceed.",
    ),
    AlertRule(
        "FraudNotReady",
        Severity.PAGE,
        "tallystick_fraud_ready == 0",
        300,
        "{{ $labels.node }} is not ready to screen or score payments",
        "See its /readyz for the reason.",
    ),
    AlertRule(
        "FraudBehind",
        Severity.TICKET,
        "tallystick_fraud_lag_seconds > 60",
        300,
        "{{ $labels.node }} is lagging behind the books service",
        "It has not seen the payments of the last {{ $value | humanizeDuration }}.",
    ),
    AlertRule(
        "FraudScoresDrift",
        Severity.TICKET,
        "tallystick_fraud_score_drift == 1",
        1_800,
        "The scores of {{ $labels.node }} have drifted",
        "For 30 minutes, far more payments than expected have scored as anomalous, so the "
        "score threshold is no longer calibrated.",
    ),
    AlertRule(
        "FraudFeaturesDrift",
        Severity.TICKET,
        "tallystick_fraud_feature_drift > 0",
        1_800,
        "The payments that {{ $labels.node }} scores have drifted",
        "For 30 minutes, payments have differed from the model's training data. Drifted "
        "features: {{ $value }}.",
    ),
    AlertRule(
        "FraudModelsFault",
        Severity.TICKET,
        "tallystick_fraud_models_fault == 1",
        60,
        "{{ $labels.node }} cannot use its models folder",
        "A model or the decisions file is unreadable or has been tampered with. The last "
        "valid model remains in use. See the log for the file name.",
    ),
    AlertRule(
        "MonitoringRulesInvalid",
        Severity.TICKET,
        "tallystick_fraud_rule_errors > 0",
        60,
        "{{ $labels.node }} cannot load a bank's monitoring rules",
        "A rule file or its approval log is unreadable or has been modified. That bank's "
        "previous rules remain in use. See the log for the file name.",
    ),
    AlertRule(
        "SanctionsListStale",
        Severity.TICKET,
        "tallystick_fraud_sanctions_list_age_seconds > 259200",
        300,
        "A sanctions list of {{ $labels.node }} is out of date",
        "It is {{ $value | humanizeDuration }} old. Newer listings are not screened.",
    ),
    AlertRule(
        "ControlsRefused",
        Severity.PAGE,
        "tallystick_fraud_refused_controls > 0",
        60,
        "The ledger has refused blocks or freezes of {{ $labels.node }}",
        "Outstanding: {{ $value }}. Tell the compliance officers.",
    ),
    AlertRule(
        "StoppedPaymentConflict",
        Severity.PAGE,
        "tallystick_fraud_stop_conflicts > 0",
        60,
        "Money that {{ $labels.node }} has stopped may have left twice",
        "Payments: {{ $value }}. Tell the compliance officers.",
    ),
    AlertRule(
        "ScreeningFailing",
        Severity.PAGE,
        "tallystick_fraud_screening_error == 1",
        60,
        "Sanctions screening fails at {{ $labels.node }}",
        "A list cannot be loaded, or a database is unavailable. See the log for the cause.",
    ),
    AlertRule(
        "FraudValidatorsDisconnected",
        Severity.TICKET,
        "tallystick_fraud_validators_disconnected > 0",
        300,
        "{{ $labels.node }} is not connected to every validator",
        "Payments that those validators receive are not assessed. See the log for the reason.",
    ),
    AlertRule(
        "ScoresMissing",
        Severity.PAGE,
        f"({_MISSING} >= 10) / {_ASKED} > 0.1",
        300,
        "Payments at {{ $labels.node }} are missing fraud scores",
        "{{ $value | humanizePercentage }} of the payments that needed a score in the last "
        "ten minutes did not get one. Depending on the rule, they are held for review or pass "
        "unchecked.",
    ),
)
