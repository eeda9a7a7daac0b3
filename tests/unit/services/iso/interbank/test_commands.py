"""`tallystick iso card`, `trust` and `prove` report each error in one sentence."""

import re
from pathlib import Path

import pytest
import typer
from typer.testing import CliRunner

from tallystick.__main__ import app
from tallystick.cli import make_card, prove_message, trust_card
from tests.unit.cli.whole_command import have_whole_command


@pytest.mark.parametrize(
    ("command", "words"),
    [
        (make_card, []),
        (trust_card, ["bank-a.json"]),
        (prove_message, ["00" * 32, "--out", "x.json"]),
    ],
)
def test_a_file_that_is_not_there_is_named(tmp_path: Path, command, words) -> None:

    alone = typer.Typer()
    alone.command()(command)
    file = tmp_path / "iso.toml"
    said = CliRunner().invoke(alone, [*words, "--config", str(file)])
    assert (said.exit_code, said.output) == (
        1,
        f"error: {file}: cannot be read: No such file or directory\n",
    )


@pytest.mark.parametrize("name", ["trust", "know"])
def test_trust_also_runs_under_its_old_name_without_a_warning(tmp_path: Path, name: str) -> None:
    have_whole_command()
    file = tmp_path / "iso.toml"
    said = CliRunner().invoke(app, ["iso", name, "bank-a.json", "--config", str(file)])
    assert (said.exit_code, said.output) == (
        1,
        f"error: {file}: cannot be read: No such file or directory\n",
    )


def test_help_lists_only_the_new_name_of_trust() -> None:
    have_whole_command()
    listed = re.findall(r"(?m)^(?:│ |  )(\w+) ", CliRunner().invoke(app, ["iso", "--help"]).stdout)
    assert "trust" in listed
    assert "know" not in listed
