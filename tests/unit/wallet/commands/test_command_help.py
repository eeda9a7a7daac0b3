"""The help of `tallystick` groups commands by audience and lists only their current names."""

import inspect
import re
import subprocess
import sys

from typer.testing import CliRunner

from tallystick.__main__ import app
from tallystick.cli.command_table import SECTIONS, SUPERSEDED
from tallystick.cli.waiting import commands as holds
from tests.tidy.repository import ROOT


def parse_help_sections(text: str) -> dict[str, tuple[str, ...]]:
    """Return the command names under each heading of a help text."""
    blocks = re.findall(r"^(\w[\w ]+):\n((?:  .*\n)+)", text, re.MULTILINE)
    return {
        heading: tuple(re.findall(r"^  (\S+)", body, re.MULTILINE))
        for heading, body in blocks
        if heading != "Options"
    }


def test_every_top_level_command_is_in_exactly_one_section() -> None:
    command = [sys.executable, "-m", "tallystick", "--help"]
    output = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    assert parse_help_sections(output) == {
        heading: tuple(entries) for heading, entries in SECTIONS.items()
    }
    names = [name for section in SECTIONS.values() for name in section]
    assert len(names) == len(set(names))


def test_bank_help_separates_own_bank_from_members() -> None:
    sections = parse_help_sections(CliRunner().invoke(app, ["bank", "--help"]).output)
    assert list(sections) == ["Run your bank", "Manage members"]
    assert "run" in sections["Run your bank"]
    assert {"list", "admit", "recovery"} <= set(sections["Manage members"])


def test_superseded_commands_are_listed_last_with_their_alternative() -> None:
    for path, advice in SUPERSEDED.items():
        group, _, name = path.rpartition(" ")
        sections = parse_help_sections(CliRunner().invoke(app, f"{group} --help").output)
        assert list(sections) == ["Commands", "Superseded commands"]
        assert [name in names for names in sections.values()] == [False, True]
        assert f"Superseded:\n  {advice}" in CliRunner().invoke(app, f"{path} --help").output


def test_compatibility_page_lists_exactly_the_superseded_commands() -> None:
    page = (ROOT / "docs/reference/compatibility.md").read_text("utf-8")
    table = page.partition("| Instead of | Use |")[2].partition("\n\n")[0]
    alternatives = {
        command: re.findall("`.+?`", alternative)
        for commands, alternative in re.findall(r"\| (.+) \| (.+) \|", table)
        for command in re.findall(r"`([a-z][a-z -]+)`", commands)
    }
    assert alternatives == {path: re.findall("`.+?`", text) for path, text in SUPERSEDED.items()}


def test_release_command_keeps_its_old_name_as_hidden_alias() -> None:
    commands = {command.name: command for command in holds.app.registered_commands}
    assert inspect.unwrap(commands["let-go"].callback) is inspect.unwrap(
        commands["release"].callback
    )
    assert not commands["let-go"].deprecated
    output = CliRunner().invoke(holds.app, ["--help"]).output
    assert "release" in output
    assert "let-go" not in output
