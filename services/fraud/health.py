"""Status of the fraud service, exposed through `/readyz` and Prometheus metrics."""

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from tallystick.common.clock import unix_ms
from tallystick.server.process.supervision_terms import LIST_PROBLEM
from tallystick.services.database.tables.fraud import Health
from tallystick.services.fraud.screening.metrics import ScreeningStatus
from tallystick.services.runtime.level_wait import LevelWait

UNABLE_TO_ASSESS: Final = 1_000_000
"""The impairment of an instance without any validator, or without its signer, lists or rules."""
ALERT_COUNT_INTERVAL_MS: Final = 3_600_000
"""How often the counters of alerts advance. A live counter would show which payment raised one."""


@dataclass(slots=True, eq=False)
class FraudServiceStatus(Collector):
    """The fraud service's readiness, progress and counters."""

    level_wait: LevelWait | None = None
    """Keeps a running service idle until the network has the required protocol level."""
    blocked_reason: str = ""
    """Why reading or writing is currently blocked, or empty if it is not."""
    is_caught_up: bool = False
    """Whether the service has caught up with the books database at least once. Until then it has no
    baseline for normal behaviour.
    """
    models_fault: str = ""
    """Why the latest model decision could not be applied, or empty if it was."""
    key_problem: str = ""
    """Why the service cannot sign for its account, or empty if it can."""
    is_history_incomplete: bool = False
    height: int = 0
    lag_ms: int = 0
    payments: int = 0
    alert_count: int = 0
    answered: int = 0
    health: Health | None = None
    screening: ScreeningStatus = field(default_factory=ScreeningStatus)
    rule_alerts: int = 0
    rule_errors: int = 0
    """Number of banks whose latest decision on monitoring rules could not be applied."""

    is_connecting: bool = False
    """Whether the service is going to connect to the validators, but has not begun."""
    validators: dict[str, bool | None] = field(default_factory=dict)
    """Whether each validator serves this service, in file order. None during the first attempt."""
    is_standby: bool = False
    term: int = 0
    """The database's time, in Unix ms, at which this instance last became the active one."""
    lacks_lists: bool = False
    """Whether the ledger wants the bank's payments screened, but the bank has no list."""
    _published: tuple[int, int, int] = (0, 0, 0)
    """The interval of the last scrape, and the two counts of alerts at its first scrape."""

    def measure_impairment(self) -> int:
        """Return how many validators the bank's wallets try before one that this instance reaches,
        or `UNABLE_TO_ASSESS`. The instance with the lowest value gets the lease.
        """
        if self.screening.list_error or self.key_problem or self.rule_errors:
            return UNABLE_TO_ASSESS
        states = enumerate(self.validators.values() or [None])
        return next((rank for rank, state in states if state is not False), UNABLE_TO_ASSESS)

    @property
    def connected_validator_count(self) -> int:
        """The number of validators that serve payments to this service."""
        return sum(map(bool, self.validators.values()))

    @property
    def has_started(self) -> bool:
        """Whether the service has caught up, and has tried to connect to every validator."""
        return self.is_caught_up and not (self.is_connecting or None in self.validators.values())

    @property
    def instance_causes(self) -> list[str]:
        """The reasons why this instance is not ready, other than its connections."""
        if self.level_wait is not None and self.level_wait.problem:
            return [self.level_wait.problem]
        has_list_error = self.lacks_lists or self.screening.list_error
        causes = (
            "" if self.is_caught_up else "still catching up with the ledger",
            self.blocked_reason,
            self.key_problem,
            "monitoring rules are missing or invalid" if self.rule_errors else "",
            LIST_PROBLEM if has_list_error else "",
        )
        return list(filter(None, causes))

    @property
    def connection_causes(self) -> list[str]:
        """The reason why the service receives no payments, if any."""
        if not self.has_started:
            return ["connecting to the validators"] if self.is_caught_up else []
        return ["no validator is connected"] if set(self.validators.values()) == {False} else []

    @property
    def not_ready_reasons(self) -> list[str]:
        """The reasons why the service is not ready."""
        return self.instance_causes + self.connection_causes

    def collect(self) -> Iterator[Metric]:
        """Yield the metrics for a Prometheus scrape."""
        health = self.health or Health(
            height=0, model="", is_approved=False, judged=0, odd_per_mille=0, is_score_drift=False
        )
        gauges: tuple[tuple[str, float, str], ...] = (
            (
                "ready",
                not self.not_ready_reasons,
                "1 while the service is following the books database and scoring payments.",
            ),
            ("active", not self.is_standby, "1 while this instance is not a standby."),
            (
                "history_incomplete",
                self.is_history_incomplete,
                "1 until a gap is filled and scored.",
            ),
            ("height", self.height, "Height up to which all payments have been processed."),
            (
                "lag_seconds",
                self.lag_ms / 1_000,
                "Lag behind the latest block in the books database.",
            ),
            (
                "odd_ratio",
                health.odd_per_mille / 1_000,
                "Fraction of recent payments that score 50 % or more; 0.01 is normal.",
            ),
            (
                "shadow_odd_ratio",
                health.shadow_odd_per_mille / 1_000,
                "Fraction of recent payments that the shadow model scores at 50 % or more.",
            ),
            (
                "score_drift",
                health.is_score_drift,
                "1 while the share of anomalous payments is far above normal.",
            ),
            (
                "feature_drift",
                len(health.drifted),
                "Number of features whose distribution has drifted from the training data.",
            ),
            (
                "models_fault",
                bool(self.models_fault),
                "1 while a model or a model decision fails verification.",
            ),
            (
                "rule_errors",
                self.rule_errors,
                "Number of banks whose monitoring rules or their approval log fail verification.",
            ),
        )
        for name, value, description in gauges:
            yield GaugeMetricFamily(f"tallystick_fraud_{name}", description, float(value))
        yield from self._collect_counters()
        yield from self._collect_connection_metrics()
        yield from self.screening.collect()

    def _collect_counters(self) -> Iterator[Metric]:
        if self._published[0] != (interval := unix_ms() // ALERT_COUNT_INTERVAL_MS):
            self._published = interval, self.alert_count, self.rule_alerts
        counters = (
            ("payments", self.payments, "Payments processed."),
            ("noticed", self._published[1], "Payments with a high score. Advances hourly."),
            ("answered", self.answered, "Scores signed before the payment was ordered."),
            ("rule_alerts", self._published[2], "Alerts of monitoring rules. Advances hourly."),
        )
        for name, value, description in counters:
            yield CounterMetricFamily(f"tallystick_fraud_{name}", description, value)

    def _collect_connection_metrics(self) -> Iterator[Metric]:
        yield GaugeMetricFamily(
            "tallystick_fraud_validators_connected",
            "Validators from which the service receives payments to assess.",
            self.connected_validator_count,
        )
        yield GaugeMetricFamily(
            "tallystick_fraud_validators_disconnected",
            "Validators in network.json that the service cannot reach, or that refuse it.",
            len(self.validators) - self.connected_validator_count,
        )
