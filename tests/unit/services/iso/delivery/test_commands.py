"""`tallystick iso descriptor`, `trust` and `prove` report each error in one sentence."""

import re
from pathlib import Path

import pytest
import typer
from typer.testing import CliRunner

from tallystick.__main__ import app
from tallystick.cli.operator_commands import create_gateway_descriptor, prove_message, trust_gateway
from tests.unit.cli.whole_command import mount_all_commands


@pytest.mark.parametrize(
    ("command", "words"),
    [
        (create_gateway_descriptor, []),
        (trust_gateway, ["bank-a.json"]),
        (prove_message, ["00" * 32, "--out", "x.json"]),
    ],
)
def test_missing_config_file_error_names_it(tmp_path: Path, command, words) -> None:

    single_command_app = typer.Typer()
    single_command_app.command()(command)
    file = tmp_path / "iso.toml"
    result = CliRunner().invoke(single_command_app, [*words, "--config", str(file)])
    assert (result.exit_code, result.output) == (
        1,
        f"error: {file}: cannot be read: No such file or directory\n",
    )


@pytest.mark.parametrize("name", ["trust", "know"])
def test_trust_command_runs_under_old_name_without_warning(tmp_path: Path, name: str) -> None:
    mount_all_commands()
    file = tmp_path / "iso.toml"
    result = CliRunner().invoke(app, ["iso", name, "bank-a.json", "--config", str(file)])
    assert (result.exit_code, result.output) == (
        1,
        f"error: {file}: cannot be read: No such file or directory\n",
    )


def test_help_lists_only_new_name_of_trust_command() -> None:
    mount_all_commands()
    commands = re.findall(
        r"(?m)^(?:│ |  )(\w+) ", CliRunner().invoke(app, ["iso", "--help"]).stdout
    )
    assert "trust" in commands
    assert "know" not in commands
