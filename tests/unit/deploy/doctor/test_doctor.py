"""Tests for `tallystick doctor` with a node configuration. Each problem is reported with a fix, and
the exit code reflects the most severe one.
"""

import json
import os
import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
from typer.testing import CliRunner, Result

from tallystick.__main__ import app
from tallystick.deploy.doctor.findings import Verdict
from tallystick.deploy.doctor.node_files import diagnose_node
from tallystick.deploy.local_network.network_init import NetworkPlan, create_network
from tallystick.node.config import load_config
from tallystick.testing import free_base_port

NOW_MS = 1_700_000_000_000


@contextmanager
def reserve_ports(count: int) -> Iterator[int]:
    """Reserve `count` consecutive ports without listening on them, and yield the first."""
    base_port = free_base_port(count)
    with ExitStack() as stack:
        for port in range(base_port, base_port + count):
            sock = stack.enter_context(socket.socket())
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            sock.bind(("127.0.0.1", port))
        yield base_port


@pytest.fixture
def network(tmp_path: Path) -> Iterator[Path]:
    """Yield a network directory with two validators, on ports that this test has reserved."""
    with reserve_ports(8) as base:
        create_network(NetworkPlan(tmp_path / "net", members=2, banks=2, base_port=base), NOW_MS)
        yield tmp_path / "net"


def run_doctor(network: Path) -> tuple[Result, dict[str, dict[str, str]]]:
    config = network / "nodes" / "bank-a" / "node.toml"
    result = CliRunner().invoke(app, ["doctor", "--json", "--config", str(config)])
    findings = json.loads(result.stdout)["findings"]
    return result, {finding["about"]: finding for finding in findings}


def test_unreachable_peer_is_reported_with_address(network: Path) -> None:
    _, findings = run_doctor(network)
    port = load_config(network / "nodes" / "bank-a" / "node.toml").peers[0].port
    assert findings["peer bank-b"]["severity"] == "warning"
    assert f"127.0.0.1:{port} does not respond" in findings["peer bank-b"]["says"]


def test_damaged_certificate_is_reported_with_exit_code_1(network: Path) -> None:
    (network / "nodes" / "bank-a" / "keys" / "tls.crt").write_text("no certificate")
    result, findings = run_doctor(network)
    assert result.exit_code == 1
    assert findings["configuration"]["severity"] == "error"
    assert findings["certificate"]["says"].startswith("could not be checked")


def test_unreadable_node_files_give_warning() -> None:
    if os.geteuid() != 0:
        pytest.skip("only root can switch to another user")
    with TemporaryDirectory() as temp_dir, reserve_ports(8) as base:
        folder = Path(temp_dir)
        folder.chmod(0o755)
        create_network(NetworkPlan(folder / "net", members=2, banks=2, base_port=base), NOW_MS)
        config = folder / "net" / "nodes" / "bank-a" / "node.toml"
        nobody_uid, settings = 65_534, load_config(config)
        pid = os.fork()
        if pid == 0:
            os.setresuid(nobody_uid, nobody_uid, nobody_uid)
            findings = [
                finding for finding in diagnose_node(settings) if finding.subject == "node's files"
            ]
            os._exit(0 if findings and findings[0].severity is Verdict.WARNING else 1)
        assert os.waitpid(pid, 0)[1] == 0


def test_invalid_config_is_reported_immediately(tmp_path: Path) -> None:
    (tmp_path / "node.toml").write_text("id = ")
    result = CliRunner().invoke(app, ["doctor", "--config", str(tmp_path / "node.toml")])
    assert result.exit_code == 1
    assert "is not valid TOML" in result.output


def test_doctor_without_config_checks_only_machine() -> None:
    result = CliRunner().invoke(app, ["doctor"])
    assert result.exit_code in (0, 1, 3)
    assert "clock: " in result.output
    assert "peer" not in result.output


def test_root_owned_files_in_data_folder_are_reported(network: Path) -> None:
    """For example, after a repair run as root, the node could no longer write to its ledger."""
    if os.geteuid() != 0:
        pytest.skip("only root can give files away")
    node_folder = network / "nodes" / "bank-a"
    for path in (node_folder, *node_folder.rglob("*")):
        os.chown(path, 4_711, 4_711)
    (node_folder / "data" / "ledger").mkdir()
    _, findings = run_doctor(network)
    assert findings["owner"]["severity"] == "error"
    assert "data/ledger belongs to root" in findings["owner"]["says"]
    assert findings["owner"]["do"].startswith("tallystick node install --config ")


def test_doctor_asks_whether_the_vote_key_is_backed_up(network: Path) -> None:
    _, findings = run_doctor(network)
    assert "copy at another site?" in findings["key backup"]["says"]
    assert "never the guard" in findings["key backup"]["do"]
