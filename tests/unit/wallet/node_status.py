"""Builds a node's status response."""

from typing import Any

from tallystick.wallet.reads.node_reader import NodeStatus
from tallystick.wallet.transport.responses import StatusAnswer


def make_status(node: int, **overrides: Any) -> NodeStatus:
    fields: dict[str, Any] = {
        "network": "small",
        "genesis_hash": "",
        "node": node,
        "role": "member",
        "engine": "pbft",
        "epoch": 0,
        "view": 0,
        "leader": 0,
        "height": 1,
        "link": "",
        "state_root": "",
        "block_time_ms": 0,
        "pool_size": 0,
        "in_flight": 0,
        "peers_up": (),
        "halted": None,
        "ready": True,
        "release": "0.6.0",
        "level": 10,
        "level_newest": 10,
    }
    return NodeStatus(f"node-{node}", "", StatusAnswer(**fields | overrides), None, 0)
