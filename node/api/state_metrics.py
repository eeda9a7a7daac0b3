"""Shows the state of a node, its links and its disk as metrics, judged by the same functions that answer `/readyz` and `why-stalled`."""

from collections.abc import Callable, Iterator
from functools import partial
from typing import Protocol

from aiohttp import web
from prometheus_client.core import GaugeMetricFamily
from prometheus_client.registry import Collector

from tallystick.network.transport.peer_connections import Links
from tallystick.node.api.dependencies import ApiParts
from tallystick.node.api.diagnostics import explained
from tallystick.node.api.metrics import NodeGauges
from tallystick.node.api.stall_log import log_stalls
from tallystick.node.api.status_handlers import members_missing, missing_for_ready
from tallystick.node.runtime.disk_health import DiskHealth
from tallystick.node.runtime.telemetry import Reading


class Watch(Protocol):
    """`Telemetry.watch`."""

    def __call__(
        self,
        name: str,
        documentation: str,
        read: Callable[[], Reading],
        label: str = "",
        kind: str = "gauge",
    ) -> None: ...


def show_state(parts: ApiParts, app: web.Application) -> None:
    """Add the node's status and state to its metrics, and log when it waits for others."""
    log_stalls(app, partial(explained, parts))
    parts.registry.register(NodeGauges(parts.node.status, parts.now_ms))
    parts.registry.register(StateGauges(parts))


def show_links(watch: Watch, links: Links) -> None:
    """Add what the node's links count."""
    garbage, outbox = links.garbage_by_peer, links.outbox_bytes_by_peer
    watch("peer_garbage", "Garbage heard from a peer.", garbage, "peer", "counter")
    watch("peer_outbox_bytes", "Bytes that wait for a peer.", outbox, "peer")
    watch("peer_dials", "Dials of peers.", lambda: links.counters.dials, kind="counter")
    watch("peer_refused", "Peers refused.", lambda: links.counters.refused, kind="counter")
    misconfigured = "Peers that cannot be connected as they are configured."
    watch("peers_misconfigured", misconfigured, lambda: len(links.faults))


def show_disk(watch: Watch, health: DiskHealth) -> None:
    """Add how the disk of the data is."""
    watch("disk_write_seconds", "What a synced write takes now.", health.write_seconds)
    watch("disk_free_bytes", "Room on the disk of the data.", lambda: health.free_bytes)
    trouble = "1 while the disk of the data is slow, full, or may not be written."
    watch("disk_trouble", trouble, lambda: bool(health.troubles()))


class StateGauges(Collector):
    """The node's state, read when it is scraped."""

    def __init__(self, parts: ApiParts) -> None:
        self._parts = parts

    def describe(self) -> Iterator[GaugeMetricFamily]:
        """Return nothing, because the node may not have started when this is registered."""
        return iter(())

    def collect(self) -> Iterator[GaugeMetricFamily]:
        parts, status = self._parts, self._parts.node.status()
        members = parts.network.members
        accused = {each.evidence.signer for each in parts.node.reader.evidence()}
        clock_alarm = getattr(status, "clock_alarm", None)
        for name, meaning, value in (
            ("ready", "1 while clients may send work here.", not missing_for_ready(parts)),
            (
                "quorum_missing",
                "Members that would have to be connected for a quorum.",
                members_missing(parts, status),
            ),
            (
                "members_down",
                "Other members that are not connected.",
                sum(1 for node, _ in status.peers_down if node in members),
            ),
            (
                "members_accused",
                "Members that vote although there is evidence here against them.",
                sum(1 for signer in accused if signer in members),
            ),
            (
                "clock_trouble",
                "1 while this machine's clock and the ledger's time are too far apart.",
                clock_alarm is not None,
            ),
        ):
            yield GaugeMetricFamily(f"tallystick_{name}", meaning, value=int(value))
