"""Checks that the auditors' page matches the control markers in the tests and that its commands
exist.
"""

import tomllib

import typer

import controls
from tallystick.__main__ import app


def test_controls_page_matches_test_markers() -> None:
    assert controls.PAGE.read_text("utf-8") == controls.render_page(), "run ./scripts/controls"


def test_every_control_command_exists() -> None:
    chapters = tomllib.loads(controls.CATALOGUE.read_text("utf-8")).values()
    commands = [
        control["command"]
        for chapter in chapters
        for control in chapter["controls"].values()
        if "command" in control
    ]
    assert len(commands) > 10
    for text in commands:
        program, *args = text.split()
        if program != "tallystick":
            assert (controls.ROOT / program).is_file()
            continue
        command = typer.main.get_command(app)
        while hasattr(command, "commands"):
            command = command.commands[args.pop(0)]
        options = {name for parameter in command.params for name in parameter.opts}
        assert {arg for arg in args if arg.startswith("--")} <= options, text


def test_chapter_filter_selects_only_controls_in_that_chapter() -> None:
    tests_by_control = {
        mark.control: f"{mark.path}::{mark.function}" for mark in controls.iter_control_markers()
    }
    assert tests_by_control["PCI 8.2.5"] in controls.select_tests(["pci 8"])
    assert tests_by_control["PCI 8.2.5"] not in controls.select_tests(["PCI 8.2.1"])
    assert tests_by_control["GDPR 32(1)(c)"] in controls.select_tests(["GDPR 32"])
    assert tests_by_control["PCI 3.5.1.2"] in controls.select_tests(["PCI 3.5.1"])
    assert controls.select_tests(["PCI 80"]) == []
