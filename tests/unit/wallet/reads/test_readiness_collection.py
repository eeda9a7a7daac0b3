"""Right after a protocol upgrade, a lagging node is queried again, but one whose release lacks the
level is not.
"""

from types import SimpleNamespace

import msgspec
import pytest

from tallystick.wallet.core.upgrade_readiness import ReadyAnswer
from tallystick.wallet.reads import protocol_level
from tallystick.wallet.transport.endpoints import HttpAnswer
from tests.unit.wallet.node_status import make_status


class FakeValidators:
    """Fake validators, each with the protocol levels that it reports on successive queries. The
    last level repeats.
    """

    def __init__(self, *level_sequences, newest_levels=(3, 3, 3, 3)):
        self.level_sequences, self.knows, self.request_counts = (
            level_sequences,
            newest_levels,
            [0] * len(level_sequences),
        )
        self.nodes = [
            SimpleNamespace(entry=SimpleNamespace(node=n)) for n in range(len(level_sequences))
        ]

    async def call(self, endpoint, method, path):
        node = endpoint.entry.node
        level = self.level_sequences[node][
            min(self.request_counts[node], len(self.level_sequences[node]) - 1)
        ]
        if path == "/v1/status":
            return json_response(
                200, make_status(node, level=level, level_newest=self.knows[node]).status
            )
        self.request_counts[node] += 1
        if level == 2 and self.knows[node] >= 3:
            return json_response(200, ReadyAnswer(node, 3, "", 1, ""))
        return json_response(
            409, {"code": "WRONG_LEVEL", "detail": f"the network is at level {level}"}
        )


def json_response(status_code, body):
    return HttpAnswer("node", status_code, "application/json", msgspec.json.encode(body))


@pytest.fixture(autouse=True)
def no_retry_delay(monkeypatch):
    monkeypatch.setattr(protocol_level, "POLL_INTERVAL_S", 0)


async def test_lagging_nodes_are_retried_until_they_sign():
    nodes = FakeValidators([2], [1, 2], [2], [1, 1, 1, 2])
    signed, errors = await protocol_level.collect_readiness(nodes, 3)
    assert ([ready.member for ready in signed], errors) == ([0, 1, 2, 3], {})
    assert nodes.request_counts == [1, 2, 1, 4]


async def test_node_that_stays_behind_is_reported_with_its_error(monkeypatch):
    monkeypatch.setattr(protocol_level, "CATCH_UP_TIMEOUT_S", 0.01)
    signed, errors = await protocol_level.collect_readiness(FakeValidators([2], [2], [2], [1]), 3)
    assert (len(signed), errors) == (3, {3: "WRONG_LEVEL: the network is at level 1"})


@pytest.mark.parametrize(
    "nodes",
    [
        FakeValidators([2], [2], [2], [2], newest_levels=(3, 3, 3, 2)),
        FakeValidators([1], [1], [1], [1]),
        FakeValidators([2], [3], [3], [3]),
    ],
    ids=["an older release", "a level is skipped", "it is raised already"],
)
async def test_nodes_are_not_retried_when_waiting_cannot_help(nodes):
    _, errors = await protocol_level.collect_readiness(nodes, 3)
    assert 3 in errors
    assert nodes.request_counts == [1, 1, 1, 1]


@pytest.mark.parametrize(
    ("levels", "expected_polls"),
    [(([2], [1, 1, 2]), [1, 3]), (([1], [1]), [1, 1])],
    ids=["one node lags", "no node has reached the level"],
)
async def test_upgrade_waits_only_for_nodes_behind_the_others(levels, expected_polls):
    nodes = FakeValidators(*levels)
    respond = nodes.call

    async def respond_and_advance(endpoint, method, path):
        response = await respond(endpoint, method, path)
        nodes.request_counts[endpoint.entry.node] += 1
        return response

    nodes.call = respond_and_advance
    await protocol_level.wait_for_lagging_nodes(nodes, 2)
    assert nodes.request_counts == expected_polls
