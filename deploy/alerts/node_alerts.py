"""Alerts for validators and observers.

A stopped node exports no metrics, so it is detected through `up`. Its effects on other nodes raise
separate alerts, which Alertmanager inhibits (`prometheus_config`).
"""

from typing import Final

from tallystick.deploy.alerts.alert_rule import AlertRule, Severity, build_counter_increase_query

NODE_ALARMS: Final = (
    AlertRule(
        "NodeDown",
        Severity.PAGE,
        'up{tallystick="member"} == 0',
        30,
        "{{ $labels.node }} is not responding",
        "No response from {{ $labels.instance }}. Payments continue to settle as long as a "
        "quorum of validators is running.",
    ),
    AlertRule(
        "ObserverDown",
        Severity.TICKET,
        'up{tallystick="observer"} == 0',
        60,
        "The observer {{ $labels.node }} is not responding",
        "No response from {{ $labels.instance }}. Payments still settle, but this observer is "
        "not verifying them.",
    ),
    AlertRule(
        "NothingSettles",
        Severity.PAGE,
        'min by (namespace, network) (tallystick_block_age_seconds{tallystick="member"}) > 10',
        20,
        "No payments are settling in the network {{ $labels.network }}",
        "The latest block on any validator is {{ $value | humanizeDuration }} old. Even an "
        "idle network produces one block per second.",
    ),
    AlertRule(
        "PaymentsDelayed",
        Severity.PAGE,
        "tallystick_oldest_pending_seconds > 3",
        0,
        "Payments at {{ $labels.node }} are not becoming final in time",
        "The oldest has been pending for {{ $value | humanizeDuration }}. Instant payments "
        "expire after eight seconds. Compare the leaders on the network dashboard.",
    ),
    AlertRule(
        "ValidatorNotVoting",
        Severity.PAGE,
        "tallystick_not_voting_seconds > 90",
        0,
        "{{ $labels.node }} is not voting",
        "Blocks have become final without its vote for {{ $value | humanizeDuration }}. The "
        "network has less margin for another failure.",
    ),
    AlertRule(
        "NodeHalted",
        Severity.PAGE,
        "tallystick_halted == 1",
        0,
        "{{ $labels.node }} has halted",
        "It detected a fatal error and has stopped signing. Review its diagnostic bundle "
        "before restarting it.",
    ),
    AlertRule(
        "CutOff",
        Severity.PAGE,
        "tallystick_quorum_missing > 0",
        30,
        "{{ $labels.node }} cannot reach a quorum",
        "It needs connections to {{ $value }} more validators and is not accepting payments.",
    ),
    AlertRule(
        "MemberUnreachable",
        Severity.TICKET,
        "tallystick_members_down > 0",
        300,
        "{{ $labels.node }} cannot reach all validators",
        "{{ $value }} validators are not connected to it.",
    ),
    AlertRule(
        "NodeNotReady",
        Severity.TICKET,
        "tallystick_ready == 0",
        300,
        "{{ $labels.node }} is running but not ready",
        "See its /readyz for the reason. Clients fail over to other nodes.",
    ),
    AlertRule(
        "NodeRestarts",
        Severity.TICKET,
        'changes(process_start_time_seconds{tallystick!=""}[1h]) > 2',
        0,
        "{{ $labels.node }} is restarting repeatedly",
        "It has restarted {{ $value }} times in the last hour.",
    ),
    AlertRule(
        "LeadersFail",
        Severity.TICKET,
        'max by (namespace, network) (delta(tallystick_view{tallystick="member"}[10m])) > 5',
        0,
        "The network {{ $labels.network }} is changing leaders repeatedly",
        "The view number has increased by {{ $value | humanize }} in the last ten minutes. "
        "The network is overloaded, or a validator is faulty.",
    ),
    AlertRule(
        "MemberAccused",
        Severity.PAGE,
        "tallystick_members_accused > 0",
        0,
        "{{ $labels.node }} has evidence of equivocation by a validator",
        "{{ $value }} active validators have signed conflicting statements.",
    ),
    AlertRule(
        "ClockWrong",
        Severity.PAGE,
        "tallystick_clock_trouble == 1",
        60,
        "The clock of {{ $labels.node }} differs from ledger time",
        "The node may be unable to vote for new blocks, or new payments may not settle. Run "
        "`tallystick why-stalled` for details.",
    ),
    AlertRule(
        "DiskInTrouble",
        Severity.PAGE,
        "tallystick_disk_trouble == 1",
        60,
        "The disk of {{ $labels.node }} is slow, full or not writable",
        "A node with a full disk halts at its next write. Run `tallystick why-stalled` for "
        "details.",
    ),
    AlertRule(
        "DiskFillsUp",
        Severity.TICKET,
        "tallystick_disk_free_bytes < 5e9",
        300,
        "The disk of {{ $labels.node }} is filling up",
        "Only {{ $value | humanize1024 }}B are free.",
    ),
    AlertRule(
        "ConfigurationUnusable",
        Severity.TICKET,
        "tallystick_configuration_usable == 0",
        0,
        "{{ $labels.node }} could not reload its configuration",
        "It is still running with its previous settings, and would fail to restart with the "
        "current file.",
    ),
    AlertRule(
        "CredentialsUnusable",
        Severity.TICKET,
        "tallystick_credentials_usable == 0",
        0,
        "{{ $labels.node }} cannot load the file {{ $labels.file }}",
        "An earlier version of the file still controls access. Clients removed since then are "
        "still accepted.",
    ),
    AlertRule(
        "IssuerSilent",
        Severity.TICKET,
        "tallystick_issuer_silent_seconds > 900",
        0,
        "{{ $labels.node }} cannot reach the identity provider {{ $labels.issuer }}",
        "The provider has not responded for {{ $value | humanizeDuration }}. Its cached keys "
        "remain in use, and tokens work until they expire.",
    ),
    AlertRule(
        "IssuerWithoutKeys",
        Severity.PAGE,
        "tallystick_issuer_keys == 0",
        120,
        "{{ $labels.node }} has no keys for the identity provider {{ $labels.issuer }}",
        "All tokens from this provider are rejected, so its applications and users have no access.",
    ),
    AlertRule(
        "PeerMisconfigured",
        Severity.TICKET,
        "tallystick_peers_misconfigured > 0",
        60,
        "{{ $labels.node }} has a misconfigured peer",
        "{{ $value }} peers have an invalid certificate or pinned key.",
    ),
    AlertRule(
        "PeerTalksGarbage",
        Severity.TICKET,
        build_counter_increase_query("tallystick_peer_garbage_total"),
        0,
        "{{ $labels.node }} is receiving malformed messages from validator {{ $labels.peer }}",
        "{{ $value | humanize }} frames could not be parsed in the last ten minutes.",
    ),
    AlertRule(
        "ClientsTurnedAway",
        Severity.TICKET,
        'rate(tallystick_submitted_transactions_total{reason="OVERLOADED"}[5m]) > 0',
        300,
        "{{ $labels.node }} is overloaded and is refusing payments",
        "{{ $value | humanize }} payments per second are being refused. Clients retry them.",
    ),
    AlertRule(
        "LimitsAlone",
        Severity.TICKET,
        "tallystick_limits_shared == 0",
        600,
        "{{ $labels.node }} is enforcing rate limits locally",
        "The Redis server in limits_store is unreachable, full or read-only, or rejects the "
        "login. See the log for the cause.",
    ),
    AlertRule(
        "AnswersFail",
        Severity.TICKET,
        build_counter_increase_query(
            'tallystick_http_requests_total{status="500"}', by="namespace, network, node, route"
        ),
        0,
        "{{ $labels.node }} is returning server errors for {{ $labels.route }}",
        "{{ $value | humanize }} responses in the last ten minutes had status 500, which "
        "indicates a bug in Tallystick.",
    ),
    AlertRule(
        "CalendarRunsOut",
        Severity.TICKET,
        "max by (namespace, network, asset) (tallystick_calendar_remaining_seconds) "
        "< 28 * 86400 >= 4 * 86400",
        0,
        "The business day calendar of {{ $labels.asset }} runs out within 28 days",
        "It ends in {{ $value | humanizeDuration }}. After that, the asset stays closed until the "
        "calendar is renewed.",
    ),
    AlertRule(
        "CalendarEnds",
        Severity.PAGE,
        "max by (namespace, network, asset) (tallystick_calendar_remaining_seconds) < 4 * 86400",
        0,
        "The business day calendar of {{ $labels.asset }} runs out within 4 days, or has run out",
        "It has {{ $value | humanizeDuration }} left. After that, banks cannot pay each other in "
        "this asset until the calendar is renewed.",
    ),
    AlertRule(
        "LogLinesLost",
        Severity.TICKET,
        build_counter_increase_query("tallystick_log_lines_dropped_total"),
        0,
        "The log of {{ $labels.node }} has gaps",
        "{{ $value | humanize }} lines were dropped in the last ten minutes. The node itself "
        "is unaffected.",
    ),
)
