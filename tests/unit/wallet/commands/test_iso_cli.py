"""`tallystick iso check` prints one result per message, as text or JSON, and has a reliable exit
code.
"""

import json
from pathlib import Path

import pytest
import typer
from typer.testing import CliRunner, Result

from tallystick.cli.iso import commands as iso
from tests.unit.network.iso20022.samples import (
    parse_single_message,
    sample_document,
    sample_with_header,
    to_batch,
)


def run_check(*args: object) -> Result:
    app = typer.Typer()
    app.add_typer(iso.app, name="iso")
    return CliRunner().invoke(app, ["iso", "check", *map(str, args)])


@pytest.fixture
def valid_file(tmp_path: Path) -> Path:
    path = tmp_path / "good one.xml"
    path.write_text(sample_with_header(), "utf-8")
    return path


@pytest.fixture
def invalid_file(tmp_path: Path) -> Path:
    path = tmp_path / "bad.xml"
    path.write_text(f"{sample_document()}\n{sample_document().replace('1250.75', '1,5')}", "utf-8")
    return path


def test_text_output_has_line_per_message_and_error(valid_file: Path, invalid_file: Path) -> None:
    assert run_check(valid_file).exit_code == 0
    result = run_check(valid_file, invalid_file)
    assert result.exit_code == 1
    assert result.output.splitlines() == [
        f"{valid_file}, line 1: pacs.008.001.08 would be accepted",
        f"{invalid_file}, line 1: pacs.008.001.08 would be accepted",
        f"{invalid_file}, line 2: pacs.008.001.08 would be refused",
        "  FIToFICstmrCdtTrf/CdtTrfTxInf[1]/IntrBkSttlmAmt (line 2): '1,5' is not a number such as 1250.75.",
    ]


def test_json_output_has_hashes_and_errors(valid_file: Path, invalid_file: Path) -> None:
    result = run_check("--json", valid_file, invalid_file)
    report = json.loads(result.stdout)
    assert (result.exit_code, report["taken"]) == (1, False)
    [[first], [_, second]] = [file["messages"] for file in report["files"]]
    assert first["hash"] == parse_single_message(sample_document()).content_hash.hex()
    assert second["hash"] is None
    assert (second["faults"][0]["value"], second["faults"][0]["line"]) == ("1,5", 2)


def test_missing_file_does_not_hide_other_results(valid_file: Path, tmp_path: Path) -> None:
    result = run_check(tmp_path / "none.xml", tmp_path, valid_file)
    assert result.exit_code == 2
    assert "none.xml cannot be read" in result.output
    assert "Is a directory" in result.output
    assert "would be accepted" in result.output


def test_control_characters_are_not_printed(tmp_path: Path) -> None:
    path = tmp_path / "a.xml"
    path.write_text(sample_document().replace("SHAR", "\u009b2J"), "utf-8")
    assert "\u009b" not in run_check(path).output


def test_folder_without_schemas_gives_clear_error(valid_file: Path, tmp_path: Path) -> None:
    (tmp_path / "empty").mkdir()
    result = run_check("--schemas", tmp_path / "empty", valid_file)
    assert result.exit_code == 2
    assert "contains no schema" in result.output
    assert run_check("--schemas", tmp_path / "none", valid_file).exit_code == 2


def test_valid_message_passes_operator_schemas(valid_file: Path, shared_vectors: Path) -> None:
    folder = shared_vectors / "iso20022" / "xsd"
    if not folder.is_dir():
        pytest.skip(f"no published schemas at {folder}")
    result = run_check("--schemas", folder, valid_file)
    assert (result.exit_code, len(result.output.splitlines())) == (0, 1)


def test_batch_has_one_result(valid_file: Path) -> None:
    valid_file.write_text(to_batch(sample_document(), sample_document()), "utf-8")
    assert (
        run_check(valid_file).output == f"{valid_file}, line 1: pacs.008.001.08 would be accepted\n"
    )
