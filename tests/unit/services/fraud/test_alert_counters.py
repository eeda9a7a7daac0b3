"""The fraud service's metrics do not show which payment raised an alert."""

from prometheus_client import CollectorRegistry

from tallystick.services.fraud import health


def test_alert_counters_advance_only_once_an_hour(monkeypatch):
    status, registry = health.FraudServiceStatus(), CollectorRegistry()
    registry.register(status)

    def scrape(minute: int) -> list[float | None]:
        monkeypatch.setattr(health, "unix_ms", lambda: minute * 60_000)
        names = "noticed", "rule_alerts"
        return [registry.get_sample_value(f"tallystick_fraud_{name}_total") for name in names]

    assert scrape(60) == [0, 0]
    status.alert_count, status.rule_alerts = 2, 3
    assert (scrape(119), scrape(120)) == ([0, 0], [2, 3])
