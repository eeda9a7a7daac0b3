"""Runs the commands that change validators and their keys, and waits for the new epoch."""

import json
from pathlib import Path
from typing import Any

from typer.testing import CliRunner

from localnet.waiting import wait_until
from tallystick.__main__ import app
from tallystick.network.wire.genesis import Parameters
from tallystick.testing import RunningNetwork
from tests.networks import read_status

PARAMETERS = Parameters(idle_block_ms=300, checkpoint_ms=500)


def run_cli(network: RunningNetwork, bank: str, *args: object) -> tuple[int, Any]:
    env = {"TALLYSTICK_NETWORK": str(network.folder), "TALLYSTICK_AS": bank}
    result = CliRunner().invoke(app, [*map(str, args), "--json"], env=env, catch_exceptions=False)
    return result.exit_code, json.loads(result.stdout)


def get_config(network: RunningNetwork, name: str) -> Path:
    return network.folder / "nodes" / name / "node.toml"


def rotate(network: RunningNetwork, name: str, *args: object, bank: str = "") -> tuple[int, Any]:
    command = "members", "rotate-keys", "--config", get_config(network, name)
    return run_cli(network, bank or name, *command, *args)


def read_epochs(network: RunningNetwork, *names: str) -> set[int]:
    return {read_status(network, name).epoch for name in names}


def wait_for_epoch(network: RunningNetwork, epoch: int, *names: str) -> None:
    def describe_nodes() -> str:
        statuses = {name: read_status(network, name) for name in names}
        return f"not all nodes are in epoch {epoch}: {statuses}"

    wait_until(lambda: read_epochs(network, *names) == {epoch}, describe_nodes)
