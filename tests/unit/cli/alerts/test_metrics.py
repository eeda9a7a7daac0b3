"""Tests that every metric and label used by an alert is exported by the node, books service, relay,
ISO 20022 gateway or fraud service.
"""

import asyncio
import re
import time
from dataclasses import replace
from pathlib import Path

import pytest
from prometheus_client import CollectorRegistry, generate_latest

from tallystick.cli.alerts.alert_rule import Alarm
from tallystick.cli.alerts.prometheus_config import ALARMS
from tallystick.cli.bootstrap.network_init import NetworkPlan, found
from tallystick.node.api.app import HANDLERS
from tallystick.node.api.dependencies import PARTS
from tallystick.node.api.metrics import Meters
from tallystick.node.api.routes import ROUTES
from tallystick.node.composition import compose_node
from tallystick.node.config import load_config
from tallystick.server.auth.oidc_discovery import IdentityProviders
from tallystick.server.http.access_control import AccessControl
from tallystick.server.http.middleware import MiddlewareParts, make_application
from tallystick.server.process.credential_expiry import CredentialKind, Expiry, ExpiryMonitor
from tallystick.server.ratelimit.quotas import Quotas
from tallystick.server.ratelimit.redis_quotas import sharing_gauge
from tallystick.services.books.api.status_handlers import BooksGauges
from tallystick.services.books.cache.metrics import CacheMetrics
from tallystick.services.fraud.health import FraudServiceStatus as FraudProgress
from tallystick.services.iso.metrics import GatewayMetrics
from tallystick.services.relay.health import RelayCollector as RelayMeters
from tallystick.services.relay.publisher import RelayStatus

BY_PROMETHEUS = {"network", "node", "tallystick", "instance", "job"}
"""Labels that prometheus.yml adds to every scraped series."""


@pytest.fixture(scope="module")
def metrics(tmp_path_factory: pytest.TempPathFactory) -> dict[str, set[str]]:
    """Map each metric name to its labels, using the servers' real registries."""
    folder = tmp_path_factory.mktemp("network")
    found(NetworkPlan(folder, members=2, banks=2), 1_700_000_000_000)
    others = CollectorRegistry()
    others.register(RelayMeters(RelayStatus()))
    others.register(FraudProgress())
    expiring = ExpiryMonitor(lambda: [Expiry(CredentialKind.TOKEN, "books", 1)])
    expiring.look()
    others.register(expiring)
    BooksGauges(others)
    GatewayMetrics(others, None, lambda: 0)
    CacheMetrics(others)
    sharing_gauge(others)
    IdentityProviders(folder, lambda: None, others)

    async def node() -> dict[str, set[str]]:
        config = load_config(folder / "nodes" / "bank-a" / "node.toml")
        made = compose_node(replace(config, score_service="http://127.0.0.1:1"))
        try:
            return labels_in(made.api.server._runner.app[PARTS].registry)
        finally:
            await made.parts[0].stop()

    known = {"up": set[str]()}
    for found_there in (labels_in(others), asyncio.run(node())):
        for name, labels in found_there.items():
            known.setdefault(name, set()).update(labels)
    return known


def test_counters_that_alarms_watch_are_there_before_the_first_error() -> None:
    """`increase` returns 0 for a counter that first appears with the errors already counted."""
    meters = Meters(registry := CollectorRegistry())
    front = MiddlewareParts(AccessControl(None, {}), Quotas(1, 1, 1, time.monotonic), meters)
    make_application(front, ROUTES, HANDLERS)
    shown = generate_latest(registry).decode()
    for series in (
        'tallystick_http_requests_total{route="submit",status="500"}',
        'tallystick_http_requests_total{route="none",status="500"}',
        'tallystick_submitted_transactions_total{reason="OVERLOADED",state="refused"}',
    ):
        assert f"{series} 0.0" in shown


def test_the_reference_lists_every_metric_with_its_labels(metrics: dict[str, set[str]]) -> None:
    page = (Path(__file__).resolve().parents[4] / "docs/reference/metrics.md").read_text("utf-8")
    rows = dict(re.findall(r"^\| `(\w+)` (.*)", page, re.MULTILINE))
    for series, labels in metrics.items():
        family = re.sub(r"_(bucket|count|sum|total|created)$", "", series)
        row = rows.get(series) or rows.get(family) or rows.get(f"{family}_total") or ""
        assert row or series == "up", f"scripts/reference/metrics_page.py does not find {series}"
        assert [label for label in labels - {"le"} if f"`{label}`" not in row] == []


def labels_in(registry: CollectorRegistry) -> dict[str, set[str]]:
    known: dict[str, set[str]] = {}
    for collector, names in registry._collector_to_names.items():
        for name in names:  # declared metrics, which may have no samples yet
            known[name] = set(getattr(collector, "_labelnames", ()))
    for family in registry.collect():  # metrics computed at scrape time
        for sample in family.samples:
            known.setdefault(sample.name, set()).update(sample.labels)
        if not family.samples:
            known.setdefault(family.name + "_total" * (family.type == "counter"), set())
    return known


@pytest.mark.parametrize("alarm", ALARMS, ids=lambda alarm: alarm.name)
def test_what_an_alarm_asks_for_is_there(alarm: Alarm, metrics: dict[str, set[str]]) -> None:
    named = re.findall(r"\b(up|tallystick_\w+|process_\w+)(?:\{([^}]*)\})?", alarm.expression)
    assert named
    for name, selected in named:
        assert name in metrics
        labels = set(re.findall(r"(\w+)\s*[=!]", selected))
        if name.startswith("tallystick_"):
            labels |= {each for by in re.findall(r"by \(([^)]*)\)", alarm.expression) for each in by.split(", ")}  # fmt: skip
        assert labels <= metrics[name] | BY_PROMETHEUS
