"""Right after a protocol upgrade, a lagging node is queried again, but one whose release lacks the
level is not.
"""

from types import SimpleNamespace

import msgspec
import pytest

from tallystick.wallet.core.upgrade_readiness import ReadyAnswer
from tallystick.wallet.reads import protocol_level
from tallystick.wallet.transport.endpoints import HttpAnswer
from tests.unit.wallet.test_levels import status


class Nodes:
    """Fake validators, each with the protocol levels that it reports on successive queries. The
    last level repeats.
    """

    def __init__(self, *stories, knows=(3, 3, 3, 3)):
        self.stories, self.knows, self.asked = stories, knows, [0] * len(stories)
        self.nodes = [SimpleNamespace(entry=SimpleNamespace(node=n)) for n in range(len(stories))]

    async def call(self, endpoint, method, path):
        node = endpoint.entry.node
        level = self.stories[node][min(self.asked[node], len(self.stories[node]) - 1)]
        if path == "/v1/status":
            return answer(200, status(node, level=level, level_newest=self.knows[node]).status)
        self.asked[node] += 1
        if level == 2 and self.knows[node] >= 3:
            return answer(200, ReadyAnswer(node, 3, "", 1, ""))
        return answer(409, {"code": "WRONG_LEVEL", "detail": f"the network is at level {level}"})


def answer(code, body):
    return HttpAnswer("node", code, "application/json", msgspec.json.encode(body))


@pytest.fixture(autouse=True)
def no_pauses(monkeypatch):
    monkeypatch.setattr(protocol_level, "ASK_AGAIN_S", 0)


async def test_nodes_that_are_behind_sign_once_they_have_caught_up():
    nodes = Nodes([2], [1, 2], [2], [1, 1, 1, 2])
    signed, why = await protocol_level.ask_ready(nodes, 3)
    assert ([each.member for each in signed], why) == ([0, 1, 2, 3], {})
    assert nodes.asked == [1, 2, 1, 4]


async def test_a_node_that_stays_behind_is_named_with_its_own_words(monkeypatch):
    monkeypatch.setattr(protocol_level, "CATCH_UP_S", 0.01)
    signed, why = await protocol_level.ask_ready(Nodes([2], [2], [2], [1]), 3)
    assert (len(signed), why) == (3, {3: "WRONG_LEVEL: the network is at level 1"})


@pytest.mark.parametrize(
    "nodes",
    [
        Nodes([2], [2], [2], [2], knows=(3, 3, 3, 2)),
        Nodes([1], [1], [1], [1]),
        Nodes([2], [3], [3], [3]),
    ],
    ids=["an older release", "a level is skipped", "it is raised already"],
)
async def test_nobody_is_waited_for_where_waiting_cannot_help(nodes):
    _, why = await protocol_level.ask_ready(nodes, 3)
    assert 3 in why
    assert nodes.asked == [1, 1, 1, 1]
