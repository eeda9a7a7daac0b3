"""The export reacts to the code of a node's refusal, whatever its text says."""

import json
from types import SimpleNamespace

import pytest

from tallystick.node.maintenance.export import node_blocks
from tallystick.node.maintenance.node_client import NodeRefusal, _parse_error_response
from tallystick.node.maintenance.replay.problems import ReplayError


@pytest.mark.parametrize(
    ("code", "error", "attempts"),
    [("OVERLOADED", NodeRefusal, 3), ("BELOW_SNAPSHOT", ReplayError, 1), ("NEW", NodeRefusal, 1)],
)
def test_only_busy_node_is_asked_again(monkeypatch, code, error, attempts):
    monkeypatch.setattr(node_blocks, "RETRY_DELAYS_S", (0, 0))
    body, paths = json.dumps({"code": code, "detail": "OVERLOADED: text"}).encode(), []

    def refuse(path):
        paths.append(path)
        raise _parse_error_response(path, body)

    with pytest.raises(error):
        node_blocks._read_blocks_with_retry(SimpleNamespace(read=refuse, host="node", port=1), 7)
    assert paths == ["/v1/blocks?from=7"] * attempts
