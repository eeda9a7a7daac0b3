"""Readiness is requested once, and an upgrade waits only for nodes that lag behind the others."""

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


async def test_node_that_refuses_is_reported_with_its_error():
    signed, errors = await protocol_level.collect_readiness(FakeValidators([2], [2], [2], [1]), 3)
    assert (len(signed), errors) == (3, {3: "WRONG_LEVEL: the network is at level 1"})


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
