"""The gateway guide's settings and commands match the implementation."""

import re
import shlex
from dataclasses import fields
from pathlib import Path

from typer.main import get_command

from tallystick import __main__ as command
from tallystick.services.iso.config import IsoConfig, load_config

PAGE = (Path(__file__).parents[5] / "docs/guides/iso20022-gateway.md").read_text()


def block(kind: str) -> str:
    return re.search(rf"```{kind}\n(.*?)```", PAGE, re.DOTALL)[1]


def test_the_example_is_a_configuration(tmp_path):
    (tmp_path / "iso.toml").write_text(block("toml"))
    found = load_config(tmp_path / "iso.toml")
    assert (found.bic, found.hand_over) == ("BANKDEFF", True)
    assert found.folder == tmp_path / "messages"


def test_every_setting_stands_in_the_table():
    table = PAGE.partition("## Settings")[2].partition("## Monitoring")[0]
    named = {name for row in re.findall(r"^\| (`.*?`) \|", table, re.MULTILINE) for name in re.findall(r"`(\w+)`", row)}  # fmt: skip
    told = set(re.findall(r"`(\w+)`", table))
    known = {field.name for field in fields(IsoConfig)}
    assert named <= known
    assert known <= told


def test_every_command_of_the_page_exists_with_its_options():
    if not command.app.registered_groups:
        command.mount(command.app)
        command._mount_node()
    root = get_command(command.app)
    for line in re.findall(r"tallystick [a-z][^`\n]*", PAGE):
        found, words = root, shlex.split(line)[1:]
        while words and words[0] in getattr(found, "commands", {}):
            found = found.commands[words.pop(0)]
        options = {name for each in found.params for name in each.opts}
        assert not hasattr(found, "commands"), line
        assert {word for word in words if word.startswith("--")} <= options, line
