"""Tests for `tallystick why-stalled` and `evidence list`: text output, JSON output and the message
for an unresponsive node.
"""

import json
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner, Result

from tallystick.__main__ import app
from tallystick.cli.node import diagnostics
from tallystick.deploy.local_network.network_init import NetworkPlan, create_network

NOW_MS = 1_700_000_000_000

MEMBER_3 = {"id": 3, "name": "bank-d", "up": False, "down_since_ms": 1_700_000_000_000}
STALLED = {
    "stalled": True,
    "sentence": "For 4000 ms height 8 waits in view 3 for a commit vote of bank-d.",
    "awaited": [MEMBER_3, {"id": 0, "name": "bank-a", "up": None, "down_since_ms": None}],
    "unblocks": "COMMIT votes of members 0, 3",
    "peers_down": [MEMBER_3],
    "alarm": "2 members executed the block differently",
}


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    create_network(NetworkPlan(tmp_path / "net", members=2, banks=2), NOW_MS)
    (tmp_path / "token").write_text("a token\n")
    return tmp_path


def run_diagnostic(folder: Path, *args: str, command: str = "why-stalled") -> Result:
    config = folder / "net" / "nodes" / "bank-a" / "node.toml"
    return CliRunner().invoke(
        app, [*command.split(), "--config", str(config), "--token", str(folder / "token"), *args]
    )


def stub_node_response(
    monkeypatch: pytest.MonkeyPatch, response: dict[str, object]
) -> list[tuple[str, str]]:
    requests: list[tuple[str, str]] = []

    def fake_ask_node(settings: object, path: str, token: str) -> dict[str, object]:
        requests.append((path, token))
        return response

    monkeypatch.setattr(diagnostics, "query_node", fake_ask_node)
    return requests


def test_stall_output_lists_awaited_validators(
    folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    requests = stub_node_response(monkeypatch, STALLED)
    result = run_diagnostic(folder)
    assert result.exit_code == 1
    assert requests == [("/v1/why-stalled", "a token")]
    assert result.output.splitlines() == [
        "bank-a: For 4000 ms height 8 waits in view 3 for a commit vote of bank-d.",
        "  waiting for: bank-d (3), down since 2023-11-14 22:13:20Z",
        "  waiting for: bank-a (0), which is this node",
        "  unblocked by COMMIT votes of members 0, 3",
        "  not connected: bank-d (3), down since 2023-11-14 22:13:20Z",
        "  alarm: 2 members executed the block differently",
    ]


def test_json_output_matches_node_response(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    stub_node_response(monkeypatch, STALLED)
    assert json.loads(run_diagnostic(folder, "--json").output) == STALLED


def test_command_exits_with_0_when_not_stalled(
    folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    message = "Nothing is stalled. The last final block is 9, 12 ms old."
    stub_node_response(
        monkeypatch,
        {**STALLED, "stalled": False, "sentence": message, "peers_down": [], "alarm": None},
    )
    result = run_diagnostic(folder)
    assert (result.exit_code, result.output) == (0, f"bank-a: {message}\n")


def test_missing_token_file_is_not_reported_as_no_response(folder: Path) -> None:
    (folder / "token").unlink()
    result = run_diagnostic(folder)
    assert (result.exit_code, "cannot read token file" in result.output) == (1, True)
    assert "No such file" in result.output
    assert "no response" not in result.output


def test_node_refusal_is_reported(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    stub_node_response(monkeypatch, {"code": "FORBIDDEN", "detail": "Needs the scope read:all."})
    result = run_diagnostic(folder)
    assert result.exit_code == 1
    assert "bank-a refused: FORBIDDEN" in result.output


def test_unresponsive_node_shows_last_halt_diagnosis(folder: Path) -> None:
    result = run_diagnostic(folder)
    assert result.exit_code == 1
    assert "no response from bank-a" in result.output
    assert "no halt diagnosis" in result.output
    diagnosis = folder / "net" / "nodes" / "bank-a" / "data" / "diagnosis"
    diagnosis.mkdir(parents=True)
    (diagnosis / "halt-7.json").write_text('{"sentence": "the world failed us: fsync"}')
    result = run_diagnostic(folder)
    assert "it last halted with: the world failed us: fsync" in result.output
    (diagnosis / "halt-7.json").write_text("[")
    assert "no halt diagnosis" in run_diagnostic(folder).output


# -- evidence list --

BLOCK = json.loads((Path(__file__).parents[2] / "vectors" / "formats.json").read_text())["block"]
TEXTS = [BLOCK["evidence"]["commits_file"], BLOCK["evidence_epoch_1_file"]]
DOCUMENTS = [json.loads(text) for text in TEXTS]
SENTENCES = [
    "validator 0 signed two different COMMIT statements in view 0 at height 1 of epoch 0",
    "validator 101 signed two different PREPARE statements in view 0 at height 4 of epoch 1",
]


def run_evidence_list(folder: Path, *args: str) -> Result:
    return run_diagnostic(folder, *args, command="evidence list")


def stub_node_evidence(
    monkeypatch: pytest.MonkeyPatch, *documents: Any, page_size: int = 99
) -> list[str]:
    """Fake a node that stores `documents` and returns at most `page_size` of them per response."""
    requests: list[str] = []

    def fake_ask_node(settings: object, path: str, token: str) -> dict[str, object]:
        requests.append(path)
        first = int(path.removeprefix("/v1/evidence?from="))
        return {"evidence": list(documents[first : first + page_size]), "total": len(documents)}

    monkeypatch.setattr(diagnostics, "query_node", fake_ask_node)
    return requests


def test_evidence_list_prints_summaries_and_writes_files(
    folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    stub_node_evidence(monkeypatch, *DOCUMENTS)
    result = run_evidence_list(folder, "--out", str(folder / "found"))
    assert (result.exit_code, result.output.splitlines()) == (0, SENTENCES)
    files = sorted((folder / "found").iterdir())
    assert [path.name for path in files] == ["evidence-0.json", "evidence-1.json"]
    assert [path.read_text() for path in files] == TEXTS


def test_evidence_json_includes_all_pages(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    requests = stub_node_evidence(monkeypatch, *DOCUMENTS, page_size=1)
    result = run_evidence_list(folder, "--json")
    assert result.exit_code == 0
    assert json.loads(result.output) == {"evidence": DOCUMENTS, "total": 2}
    assert requests == ["/v1/evidence?from=0", "/v1/evidence?from=1"]


def test_evidence_list_succeeds_without_evidence(
    folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    stub_node_evidence(monkeypatch)
    result = run_evidence_list(folder, "--out", str(folder / "found"))
    assert (result.exit_code, result.output) == (0, "bank-a holds no evidence\n")
    assert list((folder / "found").iterdir()) == []


def test_evidence_paging_stops_on_empty_page(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    stub_node_response(monkeypatch, {"evidence": [], "total": 7})
    assert run_evidence_list(folder).exit_code == 0


@pytest.mark.parametrize("changed", [{"signer": "0"}, {"kind": "SHOUT"}, {"epochs": []}])
def test_invalid_evidence_is_reported_and_not_written(
    folder: Path, monkeypatch: pytest.MonkeyPatch, changed: dict[str, object]
) -> None:
    stub_node_evidence(monkeypatch, DOCUMENTS[0] | changed)
    result = run_evidence_list(folder, "--out", str(folder / "found"))
    assert result.exit_code == 1
    assert "bank-a returned invalid evidence: " in result.output
    assert not (folder / "found").exists()


def test_evidence_list_reports_refusal_and_no_response(
    folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    unreachable = run_evidence_list(folder)
    assert (unreachable.exit_code, "no response from bank-a" in unreachable.output) == (1, True)
    stub_node_response(monkeypatch, {"code": "FORBIDDEN", "detail": "Needs the scope read:all."})
    forbidden = run_evidence_list(folder)
    assert (forbidden.exit_code, "bank-a refused: FORBIDDEN" in forbidden.output) == (1, True)
