"""The receipt verification command also verifies statements with proofs."""

import json

import pytest
from typer.testing import CliRunner

from tallystick.network.proofs.statement_file import statement_to_bytes
from tallystick.network.wire.genesis import genesis_to_json
from tallystick.wallet.cli import mount
from tests.unit.network.proofs.test_statement_verifier import kept, statement


def verify(folder, *words):
    import typer

    app = typer.Typer()
    mount(app)
    (folder / "genesis.json").write_bytes(genesis_to_json(kept().town.genesis))
    genesis = ["--genesis", str(folder / "genesis.json")]
    return CliRunner().invoke(app, ["receipt", "verify", str(folder / "s.json"), *genesis, *words])


@pytest.fixture
def folder(tmp_path):
    (tmp_path / "s.json").write_bytes(statement_to_bytes(statement()))
    return tmp_path


def test_it_says_what_the_account_had_and_has(folder):
    said = verify(folder)
    assert said.exit_code == 0, said.output
    assert f"VERIFIED: account {kept().alice.account.hex()}" in said.output
    document = json.loads(verify(folder, "--json").output)
    assert document["verified"]
    assert {"asset", "opening", "came_in", "went_out", "closing"} == set(document["totals"][0])


def test_a_changed_one_proves_nothing(folder):
    text = (folder / "s.json").read_text()
    at = text.index('"blind": "') + 12
    (folder / "s.json").write_text(text[:at] + ("1" if text[at] == "0" else "0") + text[at + 1 :])
    said = verify(folder)
    assert said.exit_code == 1
    assert "NOT VERIFIED" in said.output
