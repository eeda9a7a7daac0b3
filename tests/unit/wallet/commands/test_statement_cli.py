"""The receipt verification command also verifies statements with proofs."""

import json

import pytest
from typer.testing import CliRunner

from tallystick.__main__ import app
from tallystick.network.proofs.statement_file import statement_to_bytes
from tallystick.network.wire.genesis import genesis_to_json
from tests.unit.network.proofs.sample_statement import get_fixture, statement


def run_verify(folder, *args):

    (folder / "genesis.json").write_bytes(genesis_to_json(get_fixture().fake_ledger.genesis))
    genesis = ["--genesis", str(folder / "genesis.json")]
    return CliRunner().invoke(app, ["receipt", "verify", str(folder / "s.json"), *genesis, *args])


@pytest.fixture
def folder(tmp_path):
    (tmp_path / "s.json").write_bytes(statement_to_bytes(statement()))
    return tmp_path


def test_verify_prints_statement_totals(folder):
    result = run_verify(folder)
    assert result.exit_code == 0, result.output
    assert f"VERIFIED: account {get_fixture().alice.account.hex()}" in result.output
    document = json.loads(run_verify(folder, "--json").output)
    assert document["verified"]
    assert {"asset", "opening", "came_in", "went_out", "closing"} == set(document["totals"][0])


def test_tampered_statement_fails_verification(folder):
    text = (folder / "s.json").read_text()
    offset = text.index('"blind": "') + 12
    (folder / "s.json").write_text(
        text[:offset] + ("1" if text[offset] == "0" else "0") + text[offset + 1 :]
    )
    result = run_verify(folder)
    assert result.exit_code == 1
    assert "NOT VERIFIED" in result.output
