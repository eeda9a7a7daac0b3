"""The gateway guide's settings and commands match the implementation."""

import re
import shlex
from dataclasses import fields
from datetime import date
from pathlib import Path

import pytest
from typer.main import get_command

from tallystick import __main__ as command
from tallystick.server.config import ConfigError
from tallystick.services.iso.config import IsoConfig, load_config

DOCS = Path(__file__).parents[4] / "docs"
GUIDES = ("guides/iso20022-gateway.md", "operations/gateway-recovery.md")
PAGE = "".join((DOCS / guide).read_text() for guide in GUIDES)
REFERENCE = (DOCS / "reference/iso20022.md").read_text()


def find_code_block(kind: str) -> str:
    return re.search(rf"```{kind}\n(.*?)```", PAGE, re.DOTALL)[1]


def test_example_config_loads(tmp_path):
    (tmp_path / "iso.toml").write_text(find_code_block("toml"))
    config = load_config(tmp_path / "iso.toml")
    assert config.bic == "BANKDEFF"
    assert config.folder == tmp_path / "messages"


def test_grouping_days_are_dates_in_order(tmp_path):
    def load(first, last):
        days = f"group_entries_from = {first}\ngroup_entries_until = {last}\n"
        (tmp_path / "iso.toml").write_text(days + find_code_block("toml"))
        return load_config(tmp_path / "iso.toml")

    config = load("2027-01-04", '"2027-01-04"')
    assert config.group_entries_from == config.group_entries_until == date(2027, 1, 4)
    with pytest.raises(ConfigError, match="group_entries_from that is not later"):
        load("2027-01-04", "2027-01-03")
    for invalid in ("true", "0", '"4.1.2027"'):
        with pytest.raises(ConfigError, match="expected a date such as 2027-01-04"):
            load(invalid, "2027-01-04")


def test_documented_settings_match_config_fields():
    settings = (DOCS / "reference/settings.md").read_text()
    section = settings.partition("## `iso.toml`")[2].partition("\n## ")[0]
    table, _, subtables = section.partition("\n### ")
    listed = re.findall(r"^\| `(\w+)` \|", table, re.MULTILINE)
    listed += re.findall(r"`\[\[(\w+)\]\]`", subtables)
    config_fields = {field.name for field in fields(IsoConfig)}
    assert set(listed) == config_fields
    assert set(re.findall(r"`(\w+) = ", PAGE + REFERENCE)) <= config_fields


def test_documented_commands_and_options_exist():
    root = get_command(command.app)
    for line in re.findall(r"tallystick [a-z][^`\n]*", PAGE + REFERENCE):
        subcommand, args = root, shlex.split(line)[1:]
        while args and args[0] in getattr(subcommand, "commands", {}):
            subcommand = subcommand.commands[args.pop(0)]
        options = {
            name for param in subcommand.params for name in param.opts + param.secondary_opts
        }
        assert not hasattr(subcommand, "commands"), line
        assert {arg for arg in args if arg.startswith("--")} <= options, line
