"""A command imports only its own group, and the command table agrees with the commands."""

import json
import subprocess
import sys

import pytest
import typer
from typer.testing import CliRunner

from tallystick.__main__ import app
from tallystick.cli.command_table import COMMANDS

LIST_MODULES = """
import atexit, json, sys
atexit.register(lambda: print(json.dumps(list(sys.modules))))
from tallystick.__main__ import main
main()
"""
LOAD_ALL_COMMANDS = """
import sys, typer
sys.modules.update(dict.fromkeys(sys.argv[1:]))
from tallystick.__main__ import app
def load(group):
    for command in getattr(group, "commands", {}).values():
        print(f"{group.name}.{command.name}")
        load(command)
load(typer.main.get_command(app))
"""
OPTIONAL_LIBRARIES = """
aiokafka alembic asyncpg cloudevents duckdb eth_account isal jinja2 lightgbm lxml numpy PIL pkcs11
plyvel pyarrow rapidfuzz ray redis sqlalchemy web3
"""
GROUP_PACKAGES = {entry.target.partition(".")[0] for entry in COMMANDS.values()}
HEAVY_LIBRARIES = {"aiohttp", "lightgbm", "numpy", "plyvel", "sqlalchemy", "web3"}


@pytest.mark.parametrize(
    ("line", "groups"),
    [
        ("--help", set()),
        ("kyes", set()),
        ("keys new --help", {"keys"}),
        ("receipt verify missing.json", {"receipt"}),
        ("pay --help", {"pay"}),
        ("cases verify --help", {"cases"}),
        ("node status --help", {"node"}),
    ],
)
def test_light_command_imports_no_other_group_and_no_heavy_library(line, groups) -> None:
    command = [sys.executable, "-c", LIST_MODULES, *line.split()]
    output = subprocess.run(command, capture_output=True, text=True, check=False).stdout
    modules = set(json.loads(output.splitlines()[-1]))
    assert {name for name in GROUP_PACKAGES if f"tallystick.cli.{name}" in modules} == groups
    assert modules.isdisjoint(HEAVY_LIBRARIES)


def test_commands_load_without_optional_libraries() -> None:
    """Only a group whose table entry names an extra may import that extra when it is loaded."""
    command = [sys.executable, "-c", LOAD_ALL_COMMANDS, *OPTIONAL_LIBRARIES.split()]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (result.returncode, result.stderr) == (0, "")
    assert {"iso.check", "cases.verify", "level.show", "node.install"} <= set(result.stdout.split())


def test_summaries_match_command_help() -> None:
    commands = typer.main.get_command(app).commands
    summaries = {name: command.get_short_help_str(1000) for name, command in commands.items()}
    assert summaries == {name: entry.summary for name, entry in COMMANDS.items()}


@pytest.mark.parametrize(("line", "suggestion"), [("kyes", "keys"), ("network invte", "invite")])
def test_typo_gets_suggestion(line: str, suggestion: str) -> None:
    result = CliRunner().invoke(app, line)
    assert result.exit_code == 2
    assert f"Did you mean '{suggestion}'" in result.stderr


@pytest.mark.parametrize(
    ("module", "line", "extras"),
    [
        ("sqlalchemy", "books run --config books.toml", "books"),
        ("sqlalchemy", "personal-data show Anna", "books"),
        ("aiokafka", "relay schema", "books,events"),
        ("lightgbm", "fraud models", "books,fraud"),
    ],
)
def test_missing_extra_gives_install_command(monkeypatch, capsys, module, line, extras) -> None:
    monkeypatch.setitem(sys.modules, module, None)
    install_command = f'pip install "tallystick[{extras}] @ '
    with pytest.raises(SystemExit, match="1"):
        app(line.split())
    assert install_command in capsys.readouterr().err
    with pytest.raises(SystemExit, match="0"):
        app([line.split()[0], "--help"])
    assert install_command in capsys.readouterr().out
