"""Creates an invitation and prepares a new member's node from it."""

from pathlib import Path

from typer.testing import CliRunner, Result

from tallystick.cli.node.commands import node_app

NOW_MS = 1_700_000_000_000


def run_node_cli(*args: object) -> Result:
    return CliRunner().invoke(node_app, list(map(str, args)))


def node_config_path(network: Path, name: str = "bank-a") -> Path:
    return network / "nodes" / name / "node.toml"


def create_invitation(network: Path) -> Path:
    file = network.parent / "invitation.json"
    result = run_node_cli("invite", "--config", node_config_path(network), "--out", file)
    assert result.exit_code == 0, result.output
    return file


def prepare_node(network: Path, *extra_args: object, name: str = "bank-c", id_: int = 7) -> Result:
    args = ("--id", id_, "--name", name, "--folder", network.parent / name, "--json")
    return run_node_cli("prepare", create_invitation(network), *args, *extra_args)
