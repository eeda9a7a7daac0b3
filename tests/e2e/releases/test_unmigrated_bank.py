"""No command migrates the database of an earlier release before the upgrade is confirmed."""

import shutil
import sqlite3
from contextlib import closing

import pytest
from typer.testing import CliRunner

from recorded_costs import ROOT
from tallystick.__main__ import app

ARCHIVES = sorted((ROOT.parent / "shared/released/c512541").glob("level-9.t*"))
IBAN = "DE89370400440532013000"
FRAUD = "--config parties/bank-a/fraud/fraud.toml"
COMMANDS = {
    "replay": f"fraud replay {FRAUD}",
    "freeze": f"fraud screening freeze {IBAN} --reason order --bank bank-a {FRAUD}",
    "trace": "iso trace 07778e9f-b79b-4bd8-b903-50cbdd935b3b --config parties/bank-a/iso/iso.toml",
}


def dump_database() -> list[str]:
    with closing(sqlite3.connect("parties/bank-a/books/books.sqlite")) as connection:
        return list(connection.iterdump())


@pytest.mark.skipif(not ARCHIVES, reason="the data of earlier releases is missing")
@pytest.mark.parametrize(
    ("name", "needs_migration"), [("replay", False), ("freeze", True), ("trace", True)]
)
def test_command_leaves_the_database_unchanged(tmp_path, monkeypatch, name, needs_migration):
    shutil.unpack_archive(ARCHIVES[0], tmp_path)
    monkeypatch.chdir(tmp_path)
    before = dump_database()
    result = CliRunner().invoke(app, COMMANDS[name].split(), catch_exceptions=False)
    assert (result.exit_code != 0) == needs_migration, result.output
    assert ("`tallystick bank setup`" in " ".join(result.output.split())) == needs_migration
    assert dump_database() == before
