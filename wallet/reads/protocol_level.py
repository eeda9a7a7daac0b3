"""Queries nodes for the network's protocol level, the levels that they support, and their readiness
to upgrade.

`wallet.core.upgrade_readiness` validates readiness signatures. The release that a node reports is
not verified.
"""

import asyncio
import time
from collections.abc import Sequence
from dataclasses import dataclass

from tallystick.network.proofs.validator_set import MemberSet
from tallystick.wallet.core.upgrade_readiness import ReadyAnswer, required_ready_count
from tallystick.wallet.errors import WalletError
from tallystick.wallet.reads.node_reader import NodeStatus
from tallystick.wallet.transport.endpoints import Endpoint, Endpoints, Silent
from tallystick.wallet.transport.responses import StatusAnswer, read_json

READY_PATH = "/v1/operations/ready"
"""The route at which a validator signs its readiness for a protocol level."""

CATCH_UP_TIMEOUT_S = 10.0
"""Seconds to keep polling a node that lags behind the others."""
POLL_INTERVAL_S = 0.1
"""Seconds between polls of a lagging node."""


@dataclass(frozen=True, slots=True)
class NodeLevel:
    """The release and the highest protocol level that one node reports."""

    name: str
    node: int | None
    """The node's id, or None if it did not respond."""
    release: str
    """The software version, or an empty string if the node did not respond."""
    knows: int
    """The highest protocol level that the node supports, or 0 if it did not respond."""
    votes: bool
    """Whether the node is a validator."""
    error: WalletError | None


@dataclass(frozen=True, slots=True)
class NetworkLevel:
    """The network's protocol level and each node's support for the next one."""

    level: int
    """The ledger's current protocol level, as reported by the nodes."""
    nodes: tuple[NodeLevel, ...]
    """The nodes in the order of the network file, with observers last."""
    members: int
    quorum: int
    wanted: int
    """The number of validators that must be ready for an upgrade."""

    @property
    def newest(self) -> int:
        """The highest protocol level that any node supports."""
        return max((node.knows for node in self.nodes), default=0)

    def knowing(self, level: int) -> tuple[NodeLevel, ...]:
        """Return the validators that support a protocol level.

        Args:
            level: The protocol level.

        Returns:
            The entries of `nodes` that are validators and support `level`.
        """
        return tuple(node for node in self.nodes if node.votes and node.knows >= level)

    def survives(self, level: int) -> int:
        """Return how many validator failures the network would tolerate if it upgraded now.

        Args:
            level: The protocol level to upgrade to. Validators that do not support the new protocol
                level would halt after the upgrade.

        Returns:
            The number of validators that support the level, minus the size of a quorum.
        """
        return max(0, len(self.knowing(level)) - self.quorum)


def build_network_level(nodes: Sequence[NodeStatus], members: MemberSet) -> NetworkLevel:
    """Combine node statuses into a `NetworkLevel`. The ledger's level is the highest that more than
    f nodes have reached.
    """
    node_levels = []
    for node in nodes:
        status = node.status
        if status is None:
            node_levels.append(
                NodeLevel(node.name, node=None, release="", knows=0, votes=False, error=node.error)
            )
            continue
        is_validator = status.role == "member" and status.node in members
        node_level = NodeLevel(
            node.name, status.node, status.release, status.level_newest, is_validator, error=None
        )
        node_levels.append(node_level)
    levels = sorted((node.status.level for node in nodes if node.status is not None), reverse=True)
    level = levels[min(members.faults, len(levels) - 1)] if levels else 1
    return NetworkLevel(
        level, tuple(node_levels), len(members), members.quorum, required_ready_count(members)
    )


async def collect_readiness(
    endpoints: Endpoints, level: int
) -> tuple[tuple[ReadyAnswer, ...], dict[int, str]]:
    """Request a readiness signature for `level` from every validator.

    Returns:
        The signed responses, and an error message by node id for each node that did not sign.
    """
    nodes = endpoints.nodes
    responses = await asyncio.gather(
        *(_request_readiness(endpoints, node, level) for node in nodes)
    )
    failure_reasons = {
        endpoint.entry.node: response.message
        for endpoint, response in zip(nodes, responses, strict=True)
        if isinstance(response, WalletError) and endpoint.entry.node is not None
    }
    signatures = tuple(response for response in responses if isinstance(response, ReadyAnswer))
    return signatures, failure_reasons


async def wait_for_lagging_nodes(endpoints: Endpoints, level: int) -> None:
    """If some nodes have reached `level`, give the others `CATCH_UP_TIMEOUT_S` to reach it too.

    A node refuses the upgrade to the following level until it has.
    """
    deadline_s = time.monotonic() + CATCH_UP_TIMEOUT_S
    nodes = list(endpoints.nodes)
    has_any_upgraded = False
    while nodes and time.monotonic() < deadline_s:
        statuses = await asyncio.gather(*(_fetch_status(endpoints, node) for node in nodes))
        has_any_upgraded = has_any_upgraded or any(
            status and status.level >= level for status in statuses
        )
        nodes = [
            node
            for node, status in zip(nodes, statuses, strict=True)
            if has_any_upgraded and status and status.level < level <= status.level_newest
        ]
        if nodes:
            await asyncio.sleep(POLL_INTERVAL_S)


async def _fetch_status(endpoints: Endpoints, endpoint: Endpoint) -> StatusAnswer | None:
    try:
        return read_json(await endpoints.call(endpoint, "GET", "/v1/status"), StatusAnswer)
    except (Silent, WalletError):
        return None


async def _request_readiness(
    endpoints: Endpoints, endpoint: Endpoint, level: int
) -> ReadyAnswer | WalletError:
    """Return a node's readiness signature, or the error that explains why there is none."""
    try:
        response = await endpoints.call(endpoint, "POST", f"{READY_PATH}?level={level}")
        return read_json(response, ReadyAnswer)
    except Silent as failure:
        return WalletError(str(failure))
    except WalletError as error:
        return error
