"""A real validator that has signed checkpoints, and the client settings to query it."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest
from typer.testing import CliRunner

from localnet.waiting import wait_until
from tallystick.__main__ import app
from tallystick.network.wire.genesis import Parameters
from tests.security.real_node import RealNetwork

RUNNER = CliRunner()


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealNetwork]:
    folder = tmp_path_factory.mktemp("checkpoints")
    # Checkpoints by time would fall on arbitrary heights.
    parameters = Parameters(idle_block_ms=50, checkpoint_blocks=10, checkpoint_ms=86_400_000)
    with RealNetwork(folder, parameters) as running:
        wait_until(lambda: fetch_latest_checkpoint_height(running) >= 20)
        yield running


def read_token(network: RealNetwork) -> str:
    return (network.folder / "tokens" / "regulator.jwt").read_text()


def fetch_latest_checkpoint_height(network: RealNetwork) -> int:
    reply = network.edge.call("GET", "/v1/checkpoints/latest", token=read_token(network))
    return json.loads(reply.body)["checkpoint"]["statement"]["height"] if reply.status == 200 else 0


def write_client_config(network: RealNetwork) -> Path:
    """Return the node's configuration file, updated with the ports that the OS assigned."""
    source = network.folder / "nodes" / "bank-a" / "node.toml"
    lines = [
        f"api_port = {network.member.api.port}" if line.startswith("api_port") else line
        for line in source.read_text().splitlines()
    ]
    copy = source.with_name("asked.toml")
    copy.write_text("\n".join(lines) + "\n")
    return copy


def run_cli(*args: object) -> tuple[int, str]:
    result = RUNNER.invoke(app, [str(arg) for arg in args])
    return result.exit_code, result.output
