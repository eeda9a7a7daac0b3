"""Asks nodes about the level of the network: which one it is at, who knows the next one, and who is ready for it.

Which signatures count is decided in `wallet.core.upgrade_readiness`. What nodes say of their release is their own word.
"""

import asyncio
import time
from collections.abc import Sequence
from dataclasses import dataclass

from tallystick.network.proofs.validator_set import MemberSet
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.wallet.core.upgrade_readiness import ReadyAnswer, wanted_of
from tallystick.wallet.errors import NotAccepted, NotFound, WalletError
from tallystick.wallet.reads.node_reader import NodeStatus
from tallystick.wallet.transport.endpoints import Endpoint, Endpoints, Silent
from tallystick.wallet.transport.responses import StatusAnswer, read_json

READY = "/v1/operations/ready"
"""The route by which a member's node signs that it is ready."""

CATCH_UP_S = 10.0
"""How long a node that is behind the others is asked again."""
ASK_AGAIN_S = 0.1
"""The pause between two questions to it."""


@dataclass(frozen=True, slots=True)
class NodeLevel:
    """What one node says of its release."""

    name: str
    node: int | None
    """Its number; None if it did not answer."""
    release: str
    """Empty before 0.2.0, whose nodes do not say it."""
    knows: int
    """The highest level that it knows; 0 if it did not answer."""
    votes: bool
    """It is a member."""
    error: WalletError | None


@dataclass(frozen=True, slots=True)
class NetworkLevel:
    """How the nodes of a network are prepared for its next level."""

    level: int
    """The ledger's, as the nodes say."""
    nodes: tuple[NodeLevel, ...]
    """In the order of the network file, observers last."""
    members: int
    quorum: int
    wanted: int
    """How many members must be ready for a raise."""

    @property
    def newest(self) -> int:
        """The highest level that any node knows."""
        return max((each.knows for each in self.nodes), default=0)

    def knowing(self, level: int) -> tuple[NodeLevel, ...]:
        """The members whose nodes know this level."""
        return tuple(each for each in self.nodes if each.votes and each.knows >= level)

    def survives(self, level: int) -> int:
        """How many members may fail after a raise to this level while the others go on, if it were now. Those that do not know it stop."""
        return max(0, len(self.knowing(level)) - self.quorum)


def network_level(nodes: Sequence[NodeStatus], members: MemberSet) -> NetworkLevel:
    """What nodes say of themselves, as one answer. The ledger's level is what more than `faults` of them have reached."""
    said = []
    for each in nodes:
        status = each.status
        if status is None:
            said.append(NodeLevel(each.name, None, "", 0, False, each.error))
            continue
        votes = status.role == "member" and status.node in members
        said.append(
            NodeLevel(each.name, status.node, status.release, status.level_newest, votes, None)
        )
    reached = sorted((each.status.level for each in nodes if each.status is not None), reverse=True)
    level = reached[min(members.faults, len(reached) - 1)] if reached else 1
    return NetworkLevel(level, tuple(said), len(members), members.quorum, wanted_of(members))


async def ask_ready(
    endpoints: Endpoints, level: int
) -> tuple[tuple[ReadyAnswer, ...], dict[int, str]]:
    """Have every member's node sign that it is ready for a level: what they signed, and by number why others did not.

    Just after a raise, a node may be a block behind and still at the level before. It is given `CATCH_UP_S` to get there.
    """
    nodes = endpoints.nodes
    said = await asyncio.gather(*(_ask(endpoints, each, level) for each in nodes))
    if any(isinstance(each, ReadyAnswer) for each in said):
        pairs = zip(nodes, said, strict=True)
        said = await asyncio.gather(*(_caught_up(endpoints, *pair, level) for pair in pairs))
    why = {
        endpoint.entry.node: answer.message
        for endpoint, answer in zip(nodes, said, strict=True)
        if isinstance(answer, WalletError) and endpoint.entry.node is not None
    }
    return tuple(answer for answer in said if isinstance(answer, ReadyAnswer)), why


async def _caught_up(
    endpoints: Endpoints, endpoint: Endpoint, answer: ReadyAnswer | WalletError, level: int
) -> ReadyAnswer | WalletError:
    """Ask a node again for as long as it is behind, `CATCH_UP_S` at most. Returns its last answer."""
    until_s = time.monotonic() + CATCH_UP_S
    while time.monotonic() < until_s and await _is_behind(endpoints, endpoint, answer, level):
        await asyncio.sleep(ASK_AGAIN_S)
        answer = await _ask(endpoints, endpoint, level)
    return answer


async def _is_behind(
    endpoints: Endpoints, endpoint: Endpoint, answer: ReadyAnswer | WalletError, level: int
) -> bool:
    """Return whether a node refused only because its ledger lags: its release knows the level, and its ledger is below it."""
    if not (isinstance(answer, NotAccepted) and answer.reason is RejectReason.WRONG_LEVEL):
        return False
    try:
        status = read_json(await endpoints.call(endpoint, "GET", "/v1/status"), StatusAnswer)
    except (Silent, WalletError):
        return False
    return status.level < level <= status.level_newest


async def _ask(endpoints: Endpoints, endpoint: Endpoint, level: int) -> ReadyAnswer | WalletError:
    try:
        answer = await endpoints.call(endpoint, "POST", f"{READY}?level={level}")
        return read_json(answer, ReadyAnswer)
    except Silent as silent:
        return WalletError(str(silent))
    except NotFound:
        return WalletError(f"its release does not know level {level}: install a newer one")
    except WalletError as error:
        return error
