"""Tests how `tallystick audit replay` refuses input that it cannot use."""

from pathlib import Path

import pytest
from typer.testing import CliRunner

from tallystick.cli.audit.commands import audit_app
from tallystick.network.wire.genesis import genesis_to_json
from tests.unit.node.core.replica_network import ReplicaNetwork
from tests.unit.node.maintenance.backup.backups import write_backup
from tests.unit.node.maintenance.sample_ledgers import build_populated_cluster, read_stored_rows


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder, replicas = tmp_path_factory.mktemp("audit"), build_populated_cluster()
    write_backup(replicas, folder / "backup", read_stored_rows(replicas))
    (folder / "genesis.json").write_bytes(genesis_to_json(replicas.genesis))
    (folder / "other.json").write_bytes(genesis_to_json(ReplicaNetwork(1).genesis))
    (folder / "empty").mkdir()
    return folder


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("", "name the folders to read"),
        ("absent", "absent is not a directory"),
        ("backup", "--genesis is required"),
        ("empty --genesis genesis.json", "does not contain a ledger, a backup, an archive or"),
        ("backup --genesis other.json", "is a backup of another network"),
        ("backup --genesis genesis.json --from 999", "--from is 999, but the last block is"),
    ],
)
def test_unusable_input_is_refused_with_reason(
    folder: Path, monkeypatch: pytest.MonkeyPatch, words: str, message: str
) -> None:
    monkeypatch.chdir(folder)
    result = CliRunner().invoke(audit_app, ["replay", *words.split()])
    assert (result.exit_code, message in result.output) == (1, True), result.output
