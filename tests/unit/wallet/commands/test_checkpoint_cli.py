"""`tallystick checkpoint verify` prints the height and block hash only if the checkpoint is
valid.
"""

import json
from pathlib import Path
from typing import Any

import pytest
import typer
from typer.testing import CliRunner, Result

from tallystick.cli.checkpoint import commands as checkpoints
from tallystick.network.proofs.checkpoints import (
    StoredCheckpoint,
    checkpoint_from_bytes,
    to_signed_note,
)
from tallystick.network.proofs.quorum_certificates import CertVote
from tallystick.network.proofs.validator_set import MemberSet
from tallystick.network.wire.ids import NodeId
from vectors.examples import ExampleNetwork, make_vote_key

VECTORS = json.loads((Path(__file__).parents[3] / "vectors" / "formats.json").read_text())
PUBLISHED = VECTORS["checkpoint"]
STATEMENT = json.loads(PUBLISHED["file"])["checkpoint"]["statement"]


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    (tmp_path / "genesis.json").write_text(VECTORS["genesis"]["file"])
    (tmp_path / "c.json").write_text(PUBLISHED["file"])
    (tmp_path / "c.note").write_text(PUBLISHED["cosigned_note"])
    return tmp_path


def run_verify(folder: Path, file: str, *extra_args: str) -> Result:
    app = typer.Typer()
    app.add_typer(checkpoints.app, name="checkpoint")
    args = ["checkpoint", "verify", str(folder / file), "--genesis", str(folder / "genesis.json")]
    return CliRunner().invoke(app, [*args, *extra_args])


def test_valid_checkpoint_prints_height_hash_and_history_root(folder: Path) -> None:
    result = run_verify(folder, "c.json")
    assert result.exit_code == 0, result.output
    assert result.output.splitlines()[-4:] == [
        "VERIFIED",
        f"height        {STATEMENT['height']}",
        f"link          {STATEMENT['link']}",
        f"history root  {STATEMENT['history_root']}",
    ]


def test_json_output_has_height_and_hash_fields(folder: Path) -> None:
    result = run_verify(folder, "c.json", "--json")
    assert result.exit_code == 0
    report = json.loads(result.output)
    assert [report.pop("verified"), len(report.pop("checks"))] == [True, 2]
    assert report == {name: STATEMENT[name] for name in ("height", "link", "history_root")}


def test_signed_note_output_shows_height_without_block_hash(folder: Path) -> None:
    result = run_verify(folder, "c.note", "--witness", PUBLISHED["witness_key"])
    assert result.exit_code == 0, result.output
    size = int(PUBLISHED["note"].splitlines()[1])
    assert f"height        {size - 1}\n" in result.output
    assert "history root" in result.output
    assert "link " not in result.output
    report: dict[str, Any] = json.loads(run_verify(folder, "c.note", "--json").output)
    assert (report["height"], report["link"]) == (size - 1, None)
    assert report["history_root"] == STATEMENT["history_root"]


def test_signed_note_from_later_epoch_requires_checkpoint_document(folder: Path) -> None:
    """Two founding validators and a spare signed the note, which is not a quorum of the genesis
    validator set.
    """
    network = ExampleNetwork()
    document = checkpoint_from_bytes(PUBLISHED["file_epoch_1"].encode())
    members = MemberSet.of(document.epochs[-1].members, "pbft")
    text = document.checkpoint.statement.head(network.genesis).text().encode()
    lines = tuple(
        CertVote(NodeId(node), make_vote_key(0x10 + node).sign(text)) for node in (0, 2, 101)
    )
    note = to_signed_note(StoredCheckpoint(document.checkpoint, lines), network.genesis, members)
    (folder / "later.note").write_text(note.text())
    (folder / "later.json").write_text(PUBLISHED["file_epoch_1"])
    without_document = run_verify(folder, "later.note")
    assert (
        without_document.exit_code,
        "only 2 validators signed the note" in without_document.output,
    ) == (1, True)
    assert run_verify(folder, "later.json").exit_code == 0
    result = run_verify(folder, "later.note", "--by", str(folder / "later.json"))
    assert result.exit_code == 0, result.output
    assert "validators 0, 2, 101 signed tree size 300" in result.output
    assert run_verify(folder, "c.note", "--by", str(folder / "later.json")).exit_code == 1


@pytest.mark.parametrize("field", ["height", "link", "history_root", "epoch"])
def test_tampered_checkpoint_details_are_not_printed(folder: Path, field: str) -> None:
    path = folder / "c.json"
    document = json.loads(path.read_text())
    statement = document["checkpoint"]["statement"]
    value = statement[field]
    statement[field] = value + 1 if isinstance(value, int) else "00" * 32
    path.write_text(json.dumps(document, indent=2) + "\n")
    result = run_verify(folder, "c.json")
    assert result.exit_code == 1
    assert "NOT VERIFIED: this checkpoint proves nothing." in result.output
    assert not {"height", "link", "history"} & {
        line.split()[0] for line in result.output.splitlines()
    }
    report = json.loads(run_verify(folder, "c.json", "--json").output)
    assert set(report) == {"verified", "checks"}
    assert report["verified"] is False
