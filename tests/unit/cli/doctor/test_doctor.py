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
from tallystick.cli.bootstrap.network_init import NetworkPlan, found
from tallystick.cli.doctor.findings import Verdict
from tallystick.cli.doctor.node_files import diagnose_node
from tallystick.node.config import load_config
from tallystick.testing import free_base_port
from tests.unit.cli.whole_command import have_whole_command

NOW_MS = 1_700_000_000_000


@pytest.fixture(scope="module", autouse=True)
def _whole_command() -> None:
    have_whole_command()


@contextmanager
def held_ports(count: int) -> Iterator[int]:
    """Reserve `count` consecutive ports without listening on them, and yield the first."""
    base = free_base_port(count)
    with ExitStack() as held:
        for port in range(base, base + count):
            holder = held.enter_context(socket.socket())
            holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            holder.bind(("127.0.0.1", port))
        yield base


@pytest.fixture
def network(tmp_path: Path) -> Iterator[Path]:
    """Yield a network directory with two validators, on ports that this test has reserved."""
    with held_ports(8) as base:
        found(NetworkPlan(tmp_path / "net", members=2, banks=2, base_port=base), NOW_MS)
        yield tmp_path / "net"


def doctor(network: Path) -> tuple[Result, dict[str, dict[str, str]]]:
    config = network / "nodes" / "bank-a" / "node.toml"
    done = CliRunner().invoke(app, ["doctor", "--json", "--config", str(config)])
    said = json.loads(done.stdout)["findings"]
    return done, {each["about"]: each for each in said}


def test_a_peer_that_is_down_is_named_with_its_address(network: Path) -> None:
    _, said = doctor(network)
    port = load_config(network / "nodes" / "bank-a" / "node.toml").peers[0].port
    assert said["peer bank-b"]["verdict"] == "look"
    assert f"127.0.0.1:{port} does not respond" in said["peer bank-b"]["says"]


def test_a_damaged_file_is_one_line_and_the_exit_code_says_so(network: Path) -> None:
    (network / "nodes" / "bank-a" / "keys" / "tls.crt").write_text("no certificate")
    done, said = doctor(network)
    assert done.exit_code == 1
    assert said["configuration"]["verdict"] == "mend"
    assert said["certificate"]["says"].startswith("could not be checked")


def test_who_may_not_see_a_nodes_files_hears_that_and_no_all_clear() -> None:
    if os.geteuid() != 0:
        pytest.skip("only root can become somebody else")
    with TemporaryDirectory() as name, held_ports(8) as base:
        folder = Path(name)
        folder.chmod(0o755)
        found(NetworkPlan(folder / "net", members=2, banks=2, base_port=base), NOW_MS)
        config = folder / "net" / "nodes" / "bank-a" / "node.toml"
        nobody, settings = 65_534, load_config(config)
        process = os.fork()
        if process == 0:
            os.setresuid(nobody, nobody, nobody)
            said = [each for each in diagnose_node(settings) if each.about == "node's files"]
            os._exit(0 if said and said[0].verdict is Verdict.LOOK else 1)
        assert os.waitpid(process, 0)[1] == 0


def test_a_configuration_that_cannot_be_read_is_said_at_once(tmp_path: Path) -> None:
    (tmp_path / "node.toml").write_text("id = ")
    done = CliRunner().invoke(app, ["doctor", "--config", str(tmp_path / "node.toml")])
    assert done.exit_code == 1
    assert "is not valid TOML" in done.output


def test_a_machine_without_a_configuration_is_looked_at_alone() -> None:
    done = CliRunner().invoke(app, ["doctor"])
    assert done.exit_code in (0, 1, 3)
    assert "clock: " in done.output
    assert "peer" not in done.output


def test_files_that_root_has_left_in_a_services_data_are_found(network: Path) -> None:
    """For example, after a repair run as root, the node could no longer write to its ledger."""
    if os.geteuid() != 0:
        pytest.skip("only root can give files away")
    node = network / "nodes" / "bank-a"
    for path in (node, *node.rglob("*")):
        os.chown(path, 4_711, 4_711)
    (node / "data" / "ledger").mkdir()
    _, said = doctor(network)
    assert said["owner"]["verdict"] == "mend"
    assert "data/ledger belongs to root" in said["owner"]["says"]
    assert said["owner"]["do"].startswith("tallystick node install --config ")
