"""`tallystick iso check` prints one result per message, as text or JSON, and has a reliable exit
code.
"""

import json
from pathlib import Path

import pytest
import typer
from typer.testing import CliRunner, Result

from tallystick.wallet.cli import iso
from tests.unit.network.iso20022.samples import document, one, with_header


def run(*words: object) -> Result:
    app = typer.Typer()
    app.add_typer(iso.app, name="iso")
    return CliRunner().invoke(app, ["iso", "check", *map(str, words)])


@pytest.fixture
def good(tmp_path: Path) -> Path:
    path = tmp_path / "good one.xml"
    path.write_text(with_header(), "utf-8")
    return path


@pytest.fixture
def bad(tmp_path: Path) -> Path:
    path = tmp_path / "bad.xml"
    path.write_text(f"{document()}\n{document().replace('1250.75', '1,5')}", "utf-8")
    return path


def test_people_read_one_line_a_message_and_one_a_fault(good: Path, bad: Path) -> None:
    assert run(good).exit_code == 0
    done = run(good, bad)
    assert done.exit_code == 1
    assert done.output.splitlines() == [
        f"{good}, line 1: pacs.008.001.08 would be accepted",
        f"{bad}, line 1: pacs.008.001.08 would be accepted",
        f"{bad}, line 2: pacs.008.001.08 would be refused",
        "  FIToFICstmrCdtTrf/CdtTrfTxInf[1]/IntrBkSttlmAmt (line 2): '1,5' is not a number such as 1250.75.",
    ]


def test_programs_read_the_same_as_json(good: Path, bad: Path) -> None:
    done = run("--json", good, bad)
    said = json.loads(done.stdout)
    assert (done.exit_code, said["taken"]) == (1, False)
    [[first], [_, second]] = [file["messages"] for file in said["files"]]
    assert first["hash"] == one(document()).content_hash.hex()
    assert second["hash"] is None
    assert (second["faults"][0]["value"], second["faults"][0]["line"]) == ("1,5", 2)


def test_a_file_that_is_missing_hides_no_verdict_on_the_others(good: Path, tmp_path: Path) -> None:
    done = run(tmp_path / "none.xml", tmp_path, good)
    assert done.exit_code == 2
    assert "none.xml cannot be read" in done.output
    assert "Is a directory" in done.output
    assert "would be accepted" in done.output


def test_control_characters_of_a_message_do_not_reach_the_terminal(tmp_path: Path) -> None:
    path = tmp_path / "a.xml"
    path.write_text(document().replace("SHAR", "\u009b2J"), "utf-8")
    assert "\u009b" not in run(path).output


def test_a_folder_without_schemas_is_named(good: Path, tmp_path: Path) -> None:
    (tmp_path / "empty").mkdir()
    done = run("--schemas", tmp_path / "empty", good)
    assert done.exit_code == 2
    assert "contains no schema" in done.output
    assert run("--schemas", tmp_path / "none", good).exit_code == 2


def test_operators_schemas_judge_as_well(good: Path, shared_vectors: Path) -> None:
    folder = shared_vectors / "iso20022" / "xsd"
    if not folder.is_dir():
        pytest.skip(f"no published schemas at {folder}")
    done = run("--schemas", folder, good)
    assert (done.exit_code, len(done.output.splitlines())) == (0, 1)
