"""Tests with real nodes that a validator set change is sent only if the network can continue."""

import json
from pathlib import Path

import pytest
from typer.testing import CliRunner

from localnet.waiting import wait_until
from tallystick.__main__ import app
from tallystick.deploy.validator.spare_node import prepare_spare
from tallystick.network.handshake import Role, get_role
from tallystick.node.config import load_config
from tallystick.testing import RunningNetwork, free_base_port
from tallystick.wallet.governance import quorum_check
from tests.networks import read_status


def wait_for_connections(network: RunningNetwork) -> None:
    """Wait until the validators of banks A and C are connected to exactly the running ones."""
    running_ids = {network.node(name).config.id for name in network.running}
    ids = {node_id for node_id in running_ids if get_role(node_id) is Role.MEMBER}

    def list_connected(name: str) -> set[int]:
        return {network.node(name).config.id, *read_status(network, name).peers_up}

    wait_until(lambda: all(list_connected(name) == ids for name in ("bank-a", "bank-c")))


def test_change_is_refused_until_new_set_has_quorum(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With bank D's validator down, the network needs the spare that replaces bank B's."""
    network = RunningNetwork(tmp_path / "network")
    nodes, port = network.folder / "nodes", free_base_port(2)
    spare = prepare_spare(
        load_config(nodes / "bank-b/node.toml"), 501, nodes / "spare", port, port + 1
    )
    for name in ("bank-a", "bank-b", "bank-c", "bank-d"):
        with (nodes / name / "node.toml").open("a") as file:
            file.write("\n" + spare.peer)
    network_file = json.loads((network.folder / "network.json").read_text())
    network_file["endpoints"] = network_file["endpoints"][
        1:2
    ]  # bank B's own node, which is no peer of the spare
    (network.folder / "own.json").write_text(json.dumps(network_file))
    env = {"TALLYSTICK_NETWORK": str(network.folder / "own.json"), "TALLYSTICK_AS": "bank-b"}

    def run(*args: object):
        return CliRunner().invoke(app, list(map(str, args)), env=env, catch_exceptions=False)

    def read_refusal(*args: object, code: str = "NO_QUORUM_AFTER_CHANGE") -> str:
        wait_for_connections(network)
        with monkeypatch.context() as patch:
            patch.setattr(quorum_check, "GRACE_PERIOD_S", 0)
            result = run(*args, "--json")
        error = json.loads(result.stdout)["error"]
        assert (result.exit_code, error["code"]) == (4, code)
        return error["sentence"]

    activate = ["members", "activate-spare", "--member", 1, "--spare", 501]
    activate += ["--tls-key-hash", spare.keys.tls_key_hash.hex()]
    activate += ["--checkpoint-key", spare.keys.checkpoint_argument, "--vote-key"]
    vote_key, approval = spare.keys.vote_key.hex(), tmp_path / "approval.json"
    monkeypatch.setattr(quorum_check, "GRACE_PERIOD_S", 120)
    try:
        network.start()
        wait_until(lambda: len(read_status(network, "bank-b").peers_up) == 3)
        assert "501 cannot sign" in read_refusal(*activate, "11" * 32, code="KEY_NOT_HELD")
        network.stop_node("bank-d")
        network.fund(network.account("bank-a"), "1.00")
        assert run(*activate, vote_key, "--approvals", approval).exit_code == 0
        shown = run("approval", "sign", approval).stdout
        assert "Replace validator 1 with the node that has the spare id 501." in shown
        assert (vote_key in shown, "{" in shown) == (True, False)
        assert "cannot sign with the vote key 1111" in read_refusal(*activate, "11" * 32)
        assert "4 of 5 validators, and has 3 ready" in read_refusal(
            "members",
            "change",
            "--joining",
            f"7:x:2:{'11' * 32}:{'22' * 32}:{'33' * 48}:{'44' * 96}",
        )

        network.stop_node("spare")
        assert "3 of 4 validators, and has 2 ready" in read_refusal("approval", "send", approval)

        network.start_node("spare")
        wait_for_connections(network)
        network_file["endpoints"][0] |= {  # the spare relays its own activation
            "url": f"https://127.0.0.1:{port + 1}",
            "tls_key_hash": spare.keys.tls_key_hash.hex(),
        }
        (network.folder / "own.json").write_text(json.dumps(network_file))
        result = run("approval", "send", approval, "--json")
        assert (result.exit_code, json.loads(result.stdout)["outcome"]) == (0, "settled")
        assert "Validator 3 (bank-d) is not running" in result.stderr
        network.stop_node("bank-b")
        network.fund(network.account("bank-a"), "1.00")
    finally:
        network.close()
