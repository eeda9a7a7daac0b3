"""Tests `tallystick audit export` with a real observer, running and stopped."""

import json
from datetime import UTC, datetime, timedelta
from pathlib import Path

from typer.testing import CliRunner

from localnet.certified_month import generate_month
from localnet.network import OBSERVER
from localnet.waiting import wait_until
from tallystick.cli.audit.commands import audit_app
from tallystick.network.wire.genesis import genesis_to_json
from tests.vectors.levels.history_builder import genesis


def run_audit(*args: object) -> tuple[int, str]:
    result = CliRunner().invoke(audit_app, list(map(str, args)), catch_exceptions=False)
    return result.exit_code, result.output


def test_export_from_stopped_observer_resumes_from_running_one(tmp_path: Path) -> None:
    month, folder = generate_month(tmp_path / "network", 30, 6, 2), tmp_path / "export"
    network, today = month.network, datetime.now(UTC).date()
    early_args, late_args = (("--through", today - timedelta(days=days)) for days in (4, 2))
    local_args, tokens = (
        ("export", "--to", folder, "--config", month.config),
        network.folder / "tokens",
    )
    assert run_audit(*local_args, *early_args)[0] == 0
    url, certificate = network.get_endpoint(OBSERVER)
    remote_args = "export", "--to", tmp_path / "remote", "--node", url, "--certificate", certificate
    token_args, genesis_args = (
        ("--token", tokens / "regulator.jwt"),
        ("--genesis", network.folder / "genesis.json"),
    )
    (tmp_path / "other.json").write_bytes(genesis_to_json(genesis()))
    try:
        network.start(OBSERVER)  # without validators it serves blocks, but never becomes ready
        log = network.node_folder(OBSERVER) / "node.log"
        wait_until(lambda: "clients at" in log.read_text(), "the observer did not start")
        assert "the node is running: pass --token" in run_audit(*local_args)[1]
        assert "the node refused" in run_audit(*local_args, "--token", tokens / "bank-a.jwt")[1]
        assert (
            "a different network"
            in run_audit(*remote_args, *token_args, "--genesis", tmp_path / "other.json")[1]
        )
        code, output = run_audit(*local_args, *token_args, *late_args, "--json")
        assert (code, len(json.loads(output)["written"])) == (0, 2), output
        assert run_audit(*remote_args, *token_args, *genesis_args, *late_args)[0] == 0
    finally:
        network.stop()
    for export_folder in (folder, tmp_path / "remote"):
        assert run_audit("verify", export_folder, *genesis_args, *late_args)[0] == 0
