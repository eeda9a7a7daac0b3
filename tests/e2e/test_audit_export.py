"""Tests `tallystick audit export` with a real observer, running and stopped."""

import json
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from typer.testing import CliRunner

from localnet.certified_month import generate_month
from localnet.network import OBSERVER, wait_until
from tallystick.cli.audit.commands import audit_app
from tallystick.network.wire.genesis import genesis_to_json
from tests.vectors.levels.play import genesis


def audit(*words: object) -> tuple[int, str]:
    result = CliRunner().invoke(audit_app, list(map(str, words)), catch_exceptions=False)
    return result.exit_code, result.output


@pytest.mark.slow
def test_an_export_from_a_stopped_observer_continues_from_the_running_one(tmp_path: Path) -> None:
    month, folder = generate_month(tmp_path / "network", 30, 6, 2), tmp_path / "export"
    network, today = month.network, datetime.now(UTC).date()
    early, late = (("--through", today - timedelta(days=days)) for days in (4, 2))
    local, tokens = ("export", "--to", folder, "--config", month.config), network.folder / "tokens"
    assert audit(*local, *early)[0] == 0
    url, certificate = network.endpoint(OBSERVER)
    remote = "export", "--to", tmp_path / "remote", "--node", url, "--certificate", certificate
    token, own = (
        ("--token", tokens / "regulator.jwt"),
        ("--genesis", network.folder / "genesis.json"),
    )
    (tmp_path / "other.json").write_bytes(genesis_to_json(genesis()))
    try:
        network.start(OBSERVER)  # without validators it serves blocks, but never becomes ready
        log = network.folder_of(OBSERVER) / "node.log"
        wait_until(lambda: "clients at" in log.read_text(), "the observer did not start")
        assert "the node is running: pass --token" in audit(*local)[1]
        assert "the node refused" in audit(*local, "--token", tokens / "bank-a.jwt")[1]
        assert (
            "a different network" in audit(*remote, *token, "--genesis", tmp_path / "other.json")[1]
        )
        code, output = audit(*local, *token, *late, "--json")
        assert (code, len(json.loads(output)["written"])) == (0, 2), output
        assert audit(*remote, *token, *own, *late)[0] == 0
    finally:
        network.stop()
    for each in (folder, tmp_path / "remote"):
        assert audit("verify", each, *own, *late)[0] == 0
