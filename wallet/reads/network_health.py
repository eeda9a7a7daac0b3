"""Draws conclusions about the network from its nodes' status reports, which are not verified."""

from collections.abc import Sequence
from typing import Any

from tallystick.wallet.reads.node_reader import NodeStatus


def can_settle(nodes: Sequence[NodeStatus]) -> bool | None:
    """Return whether the network can settle payments, which is assumed if any validator reports
    that it is ready. Return None if no node responded.

    Observers count only if no validator responded. A node is ready if its latest block is recent
    and it is connected to a quorum.
    """
    statuses = [node.status for node in nodes if node.status is not None]
    members = [report for report in statuses if report.role == "member"]
    return any(report.ready for report in members or statuses) if statuses else None


def find_unlisted_validators(nodes: Sequence[NodeStatus]) -> list[dict[str, Any]]:
    """Return the validators that network.json does not list, according to the node with the highest
    block.
    """
    statuses = [node.status for node in nodes if node.status is not None]
    newest = max(statuses, key=lambda report: report.height, default=None)
    names = {node.name for node in nodes}
    ids = {report.node for report in statuses}
    return [
        {"id": member.id, "name": member.name, "up": member.up}
        for member in (() if newest is None else newest.members)
        if member.id not in ids and member.name not in names
    ]
