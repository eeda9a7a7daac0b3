"""`tallystick evidence verify` needs only the genesis file for any epoch, and explains why evidence
is invalid.
"""

import json
from pathlib import Path

import pytest
import typer
from typer.testing import CliRunner, Result

from tallystick.cli.evidence import commands as evidence

BLOCK = json.loads((Path(__file__).parents[3] / "vectors" / "formats.json").read_text())
TEXTS = {
    0: BLOCK["block"]["evidence"]["commits_file"],
    1: BLOCK["block"]["evidence_epoch_1_file"],
}
"""Evidence against validator 0 in epoch 0, and against spare 101 in epoch 1, which took over the
name and position of validator 1.
"""


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    (tmp_path / "genesis.json").write_text(BLOCK["genesis"]["file"])
    for epoch, text in TEXTS.items():
        (tmp_path / f"evidence-{epoch}.json").write_text(text)
    return tmp_path


def run_verify(folder: Path, epoch: int, *extra_args: str) -> Result:
    args = [
        "evidence",
        "verify",
        str(folder / f"evidence-{epoch}.json"),
        "--genesis",
        str(folder / "genesis.json"),
    ]
    app = typer.Typer()
    app.add_typer(evidence.app, name="evidence")
    return CliRunner().invoke(app, [*args, *extra_args])


@pytest.mark.parametrize(
    ("epoch", "said"),
    [
        (
            0,
            "CONVICTED: node-0: validator 0 signed two different COMMIT statements in view 0 at height 1 of epoch 0\n",
        ),
        (
            1,
            "CONVICTED: node-1: validator 101 signed two different PREPARE statements in view 0 at height 4 of epoch 1\n",
        ),
    ],
)
def test_published_evidence_verifies_in_any_epoch(folder: Path, epoch: int, said: str) -> None:
    result = run_verify(folder, epoch)
    assert (result.exit_code, result.output) == (0, said)


def test_json_output_has_all_evidence_fields(folder: Path) -> None:
    result = run_verify(folder, 1, "--json")
    assert result.exit_code == 0
    document = json.loads(result.output)
    assert document.pop("sentence").startswith(
        "validator 101 signed two different PREPARE statements"
    )
    assert document == {
        "verified": True,
        "member": 101,
        "name": "node-1",
        "epoch": 1,
        "kind": "PREPARE",
        "view": 0,
        "height": 4,
    }


@pytest.mark.parametrize(
    ("old", "new", "why"),
    [
        ('"signer": 101', '"signer": 100', "statements: node 100 is not a validator in that epoch"),
        ('"signer": 101', '"signer": 0', "statements: a signature was not made by validator 0"),
        ('"view": 0', '"view": 1', "statements: a signature was not made by validator 101"),
        ('"epoch": 1', '"epoch": 0', "statements: the evidence is for epoch 0"),
        ('"name": "node-2"', '"name": "node-3"', "members: the block that closes epoch 0 names"),
        ('"kind": "PREPARE"', '"kind": "PREPARF"', "kind: unknown name"),
        ('"lane": 0', '"lane": 0,,', "the file is not JSON"),
        ('"lane"', '"lame"', "Evidence: missing or unknown fields: lame, lane"),
    ],
)
def test_tampered_evidence_is_refused_with_reason(
    folder: Path, old: str, new: str, why: str
) -> None:
    path = folder / "evidence-1.json"
    path.write_text(path.read_text().replace(old, new, 1))
    result = run_verify(folder, 1)
    assert result.exit_code == 1
    assert f"is not valid evidence: {why}" in result.stderr
    assert "The file does not prove misbehaviour by any validator." in result.stderr
    assert "CONVICTED" not in result.stdout
    json_result = run_verify(folder, 1, "--json")
    assert json_result.exit_code == 1
    assert why in json.loads(json_result.stdout)["error"]["sentence"]


def test_tampered_epoch_chain_is_refused(folder: Path) -> None:
    """Changes every 97th character to keep the test fast. The file parser's tests change random
    bytes.
    """
    text = TEXTS[1]
    assert text == (folder / "evidence-1.json").read_text()
    for offset in range(text.index('"epochs"'), len(text), 97):
        replacement = "0" if text[offset] != "0" else "1"
        (folder / "evidence-1.json").write_text(text[:offset] + replacement + text[offset + 1 :])
        assert run_verify(folder, 1).exit_code == 1, offset


def test_evidence_is_refused_with_other_genesis(folder: Path) -> None:
    genesis = folder / "genesis.json"
    document = json.loads(genesis.read_text())
    document["created_ms"] += 1
    genesis.write_text(json.dumps(document, indent=2) + "\n")
    assert "different network" in run_verify(folder, 0).stderr
    assert "another network" in run_verify(folder, 1).stderr


def test_missing_file_exits_with_usage_error(folder: Path) -> None:
    (folder / "evidence-1.json").unlink()
    result = run_verify(folder, 1)
    assert (result.exit_code, "No such file" in result.stderr) == (2, True)
    (folder / "genesis.json").unlink()
    assert run_verify(folder, 0).exit_code == 2
