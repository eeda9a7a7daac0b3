"""Generates the Grafana dashboards of a network and of a bank, in Grafana's dashboard JSON model.

Servers that read the same ledger or database are combined with `max`, and those that share work
with `sum`. A query's first `by` label, or else the node, names its series.
"""

import json
import re
from typing import Final

_DATA_SOURCE: Final = {"datasource": {"type": "prometheus", "uid": "${datasource}"}}
_METRIC: Final = re.compile(r"\b(up|tallystick_\w+)\b(?:\{([^}]*)\})?")


def _rate(counter: str) -> str:
    return f"rate(tallystick_{counter}[$__rate_interval])"


def _percentile(histogram: str, percent: int, by: str = "network") -> str:
    return (
        f"histogram_quantile({percent / 100}, sum by ({by}, le) ({_rate(f'{histogram}_bucket')}))"
    )


DASHBOARDS: Final = {
    "network": (
        ("Nodes responding", "none", 'up{tallystick=~"member|observer"}'),
        ("Nodes ready", "none", "tallystick_ready"),
        ("Connected peers", "none", "tallystick_peers_up"),
        ("Settled transactions", "ops", f"max by (network) ({_rate('settled_total')})"),
        ("Rejected transactions", "ops", f"max by (reason) ({_rate('rejected_total')})"),
        ("Transactions in the mempool", "short", "tallystick_pool_transactions"),
        ("Block height", "locale", "tallystick_height"),
        ("Age of the latest block", "s", "tallystick_block_age_seconds"),
        ("Age of the oldest pending payment", "s", "tallystick_oldest_pending_seconds"),
        ("Time without voting", "s", "tallystick_not_voting_seconds"),
        ("View or term", "none", 'tallystick_view{tallystick="member"}'),
        ("Terms by leader", "ops", f"max by (leader) ({_rate('leader_terms_total')})"),
        (
            "Complaints by leader",
            "ops",
            f"sum by (leader, cause) ({_rate('leader_complaints_total')})",
        ),
        (
            "Transactions by leader",
            "ops",
            f"max by (leader) ({_rate('leader_transactions_total')})",
        ),
        ("Queued payments", "short", "max by (asset) (tallystick_queued_payments)"),
        ("Disk sync, 99th percentile", "s", _percentile("sync_seconds", 99, "node")),
        ("Free disk space", "bytes", "tallystick_disk_free_bytes"),
    ),
    "bank": (
        ("Services responding", "none", 'up{tallystick=~"books|fraud|hub"}'),
        ("Gateways ready", "none", "tallystick_iso_ready"),
        ("Fraud services ready", "none", "tallystick_fraud_ready"),
        ("Responses", "ops", f"sum by (status) ({_rate('iso_answers_total')})"),
        ("Time to settlement, median", "s", _percentile("iso_settlement_seconds", 50)),
        ("Time to settlement, 99th percentile", "s", _percentile("iso_settlement_seconds", 99)),
        ("Rejections by reason", "ops", f"sum by (reason) ({_rate('iso_rejections_total')}) > 0"),
        ("Backlog by peer bank", "short", "max by (bank) (tallystick_iso_peer_backlog)"),
        ("Oldest open message", "s", "max by (network) (tallystick_iso_oldest_seconds)"),
        ("Outbox", "short", "max by (network) (tallystick_iso_outbox_messages)"),
        ("Age of the latest indexed block", "s", "tallystick_books_block_age_seconds"),
        ("Sanctions list age", "s", "max by (list) (tallystick_fraud_sanctions_list_age_seconds)"),
    ),
}
"""The title, Grafana unit and PromQL query of each graph, in rows of three."""


def render_dashboard(name: str) -> str:
    """Return one of `DASHBOARDS` as JSON. Its user selects the data source and the network."""
    networks = {"query": 'label_values(up{tallystick!=""}, network)', "refresh": 1, **_DATA_SOURCE}
    source = {"name": "datasource", "type": "datasource", "query": "prometheus"}
    dashboard = {
        "uid": f"tallystick-{name}",
        "title": f"Tallystick {name}",
        "schemaVersion": 39,  # Grafana 10.3; later releases migrate it
        "time": {"from": "now-6h", "to": "now"},
        "refresh": "30s",
        "templating": {"list": [source, {"name": "network", "type": "query", **networks}]},
        "panels": [_build_panel(index, *panel) for index, panel in enumerate(DASHBOARDS[name])],
    }
    return json.dumps(dashboard, indent=2) + "\n"


def _build_panel(index: int, title: str, unit: str, query: str) -> dict[str, object]:
    label = match[1] if (match := re.search(r"by \((\w+)", query)) else "node"
    query = _METRIC.sub(r'\1{network="$network",\2}', query).replace(",}", "}")
    return {
        **_DATA_SOURCE,
        "id": index + 1,
        "type": "timeseries",
        "title": title,
        "gridPos": {"x": index % 3 * 8, "y": index // 3 * 8, "w": 8, "h": 8},
        "fieldConfig": {"defaults": {"unit": unit}, "overrides": []},
        "targets": [{"refId": "A", "expr": query, "legendFormat": "{{" + label + "}}"}],
    }
