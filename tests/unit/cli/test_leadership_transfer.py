"""Tests for the request that `tallystick node hand-over` sends and for how it reports the
response.
"""

import json
from pathlib import Path

import pytest
from typer.testing import CliRunner, Result

from tallystick.cli.node import commands as operate
from tallystick.cli.node.commands import node_app
from tallystick.deploy.local_network.network_init import OPERATOR, NetworkPlan, create_network

NOW_MS = 1_700_000_000_000
DONE: dict[str, object] = {"handed_over": True, "leader": 2, "view": 6}


@pytest.fixture
def network(tmp_path: Path) -> Path:
    create_network(NetworkPlan(tmp_path / "net", members=2, banks=2), NOW_MS)
    return tmp_path / "net"


def run_hand_over(network: Path, *args: str) -> Result:
    config = str(network / "nodes" / "bank-a" / "node.toml")
    token = str(network / "tokens" / f"{OPERATOR}.jwt")
    return CliRunner().invoke(node_app, ["hand-over", "--config", config, "--token", token, *args])


def stub_node_response(
    monkeypatch: pytest.MonkeyPatch, response: dict[str, object] | Exception
) -> list[tuple[str, str]]:
    requests: list[tuple[str, str]] = []

    def fake_ask_node(
        settings: object, path: str, token: str, method: str = "GET"
    ) -> dict[str, object]:
        requests.append((method, path))
        if isinstance(response, Exception):
            raise response
        return response

    monkeypatch.setattr(operate, "query_node", fake_ask_node)
    return requests


def test_leadership_transfer_prints_new_leader(
    network: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    requests = stub_node_response(monkeypatch, DONE)
    result = run_hand_over(network)
    assert (result.exit_code, requests) == (0, [("POST", "/v1/operations/hand-over")])
    assert result.output == "bank-a handed over: validator 2 is the leader in view 6\n"


def test_leadership_transfer_accepts_target_and_prints_json(
    network: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    requests = stub_node_response(monkeypatch, DONE)
    result = run_hand_over(network, "--to", "2", "--json")
    assert requests == [("POST", "/v1/operations/hand-over?to=2")]
    assert json.loads(result.output) == DONE


def test_leadership_transfer_command_succeeds_on_follower(
    network: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Operators write `hand-over && stop`, so the command must succeed on a follower."""
    stub_node_response(monkeypatch, {"code": "NOT_LEADER", "detail": "…", "leader": 2})
    result = run_hand_over(network)
    assert (result.exit_code, "is not the leader (validator 2 is)" in result.output) == (0, True)
    assert json.loads(run_hand_over(network, "--json").output) == {
        "handed_over": False,
        "leader": 2,
    }


@pytest.mark.parametrize(
    ("answer", "sentence"),
    [
        (
            {"code": "FORBIDDEN", "detail": "This needs operate."},
            "pass a token with the required scope",
        ),
        ({"handed_over": False, "leader": 0, "view": 5}, "no other validator took over in time"),
        (ConnectionRefusedError("refused"), "Is it running?"),
    ],
)
def test_failed_leadership_transfer_exits_with_1(
    network: Path,
    monkeypatch: pytest.MonkeyPatch,
    answer: dict[str, object] | Exception,
    sentence: str,
) -> None:
    stub_node_response(monkeypatch, answer)
    result = run_hand_over(network)
    assert result.exit_code == 1
    assert sentence in result.output
