"""The help of `tallystick` groups commands by audience and lists only their current names."""

import re
import subprocess
import sys

from typer.testing import CliRunner

from tallystick.__main__ import app
from tallystick.cli.command_table import SECTIONS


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
