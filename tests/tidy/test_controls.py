"""Checks that the auditors' page matches the control markers in the tests and that its commands
exist.
"""

import tomllib

import typer

import controls
from tallystick.__main__ import app
from tests.unit.cli.whole_command import have_whole_command


def test_the_page_for_auditors_is_what_the_marks_in_the_tests_say() -> None:
    assert controls.PAGE.read_text("utf-8") == controls.page(), "run ./scripts/controls"


def test_every_command_that_auditors_are_given_exists() -> None:
    have_whole_command()
    chapters = tomllib.loads(controls.CATALOGUE.read_text("utf-8")).values()
    given = [
        each["command"]
        for chapter in chapters
        for each in chapter["controls"].values()
        if "command" in each
    ]
    assert len(given) > 10
    for text in given:
        program, *words = text.split()
        if program != "tallystick":
            assert (controls.ROOT / program).is_file()
            continue
        command = typer.main.get_command(app)
        while hasattr(command, "commands"):
            command = command.commands[words.pop(0)]
        options = {name for parameter in command.params for name in parameter.opts}
        assert {word for word in words if word.startswith("--")} <= options, text


def test_a_chapter_means_all_controls_below_it_and_no_other() -> None:
    all_of = {mark.control: f"{mark.path}::{mark.function}" for mark in controls.marks()}
    assert all_of["PCI 8.2.5"] in controls.chosen(["pci 8"])
    assert all_of["PCI 8.2.5"] not in controls.chosen(["PCI 8.2.1"])
    assert all_of["GDPR 32(1)(c)"] in controls.chosen(["GDPR 32"])
    assert all_of["PCI 3.5.1.2"] in controls.chosen(["PCI 3.5.1"])
    assert controls.chosen(["PCI 80"]) == []
