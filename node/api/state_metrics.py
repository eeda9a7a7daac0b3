"""Prometheus metrics for the node's state, peer connections and disk. They use the same checks as
`/readyz` and `why-stalled`.
"""

from collections.abc import Callable, Iterator
from functools import partial
from typing import Protocol

from aiohttp import web
from prometheus_client.core import GaugeMetricFamily
from prometheus_client.registry import Collector

from tallystick.network.transport.peer_connections import PeerConnections
from tallystick.node.api.dependencies import ApiDependencies
from tallystick.node.api.diagnostics import build_stall_report
from tallystick.node.api.metrics import NodeGauges
from tallystick.node.api.queue_metrics import QueueMetrics
from tallystick.node.api.stall_log import install_stall_logger
from tallystick.node.api.status_handlers import count_missing_validators, list_not_ready_reasons
from tallystick.node.runtime.disk_health import DiskHealth
from tallystick.node.runtime.telemetry import Reading


class MetricRegistrar(Protocol):
    """A function that registers a metric to be read at scrape time, such as `Telemetry.watch`."""

    def __call__(
        self,
        name: str,
        documentation: str,
        read: Callable[[], Reading],
        label: str = "",
        kind: str = "gauge",
    ) -> None: ...


def register_state_metrics(dependencies: ApiDependencies, app: web.Application) -> None:
    """Register the node's status metrics and start logging consensus stalls."""
    install_stall_logger(app, partial(build_stall_report, dependencies))
    dependencies.registry.register(NodeGauges(dependencies.node.status, dependencies.now_ms))
    dependencies.registry.register(StateGauges(dependencies))
    dependencies.registry.register(
        QueueMetrics(lambda: dependencies.node.reader, tuple(dependencies.network.exponents))
    )


def register_peer_metrics(register: MetricRegistrar, connections: PeerConnections) -> None:
    register(
        "peer_garbage",
        "Invalid messages received from a peer.",
        connections.invalid_messages_by_peer,
        "peer",
        kind="counter",
    )
    register(
        "peer_outbox_bytes", "Bytes queued for a peer.", connections.outbox_bytes_by_peer, "peer"
    )
    register(
        "peer_dials",
        "Outgoing connection attempts to peers.",
        lambda: connections.counters.dials,
        kind="counter",
    )
    register(
        "peer_refused",
        "Peer connections refused.",
        lambda: connections.counters.refused,
        kind="counter",
    )
    misconfigured_help = "Peers that cannot be connected because of a configuration error."
    register("peers_misconfigured", misconfigured_help, lambda: len(connections.peer_errors))


def register_disk_metrics(register: MetricRegistrar, health: DiskHealth) -> None:
    register(
        "disk_write_seconds", "Current duration of a synced disk write.", health.write_latency_s
    )
    register("disk_free_bytes", "Free space on the data disk.", lambda: health.free_bytes)
    trouble_help = "1 while the data disk is slow, full or not writable."
    register("disk_trouble", trouble_help, lambda: bool(health.list_problems()))


class StateGauges(Collector):
    """Prometheus collector for the node's readiness, validator connectivity and clock."""

    def __init__(self, parts: ApiDependencies) -> None:
        self._parts = parts

    def describe(self) -> Iterator[GaugeMetricFamily]:
        """Return no metric descriptions, because the collector may be registered before the node
        starts.
        """
        return iter(())

    def collect(self) -> Iterator[GaugeMetricFamily]:
        dependencies = self._parts
        status = dependencies.node.status()
        members = dependencies.network.members
        accused_ids = {
            evidence_file.evidence.signer
            for evidence_file in dependencies.node.reader.list_evidence()
        }
        clock_alarm = getattr(status, "clock_alarm", None)
        gauges = (
            (
                "ready",
                "1 while the node is ready for client requests.",
                not list_not_ready_reasons(dependencies),
            ),
            (
                "quorum_missing",
                "Additional validators that must connect to reach a quorum.",
                count_missing_validators(dependencies, status),
            ),
            (
                "members_down",
                "Other validators that are not connected.",
                sum(1 for node, _ in status.peers_down if node in members),
            ),
            (
                "members_accused",
                "Current validators against which this node holds equivocation evidence.",
                sum(1 for signer in accused_ids if signer in members),
            ),
            (
                "clock_trouble",
                "1 while this host's clock differs too much from the ledger's time.",
                clock_alarm is not None,
            ),
        )
        for name, help_text, value in gauges:
            yield GaugeMetricFamily(f"tallystick_{name}", help_text, value=int(value))
