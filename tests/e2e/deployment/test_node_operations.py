"""A running node copes with an unwritable log, configuration changes, and terminal or disk
failures.
"""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from localnet.network import ChildProcess, LocalNetwork
from localnet.waiting import wait_until

pytestmark = pytest.mark.real_exec

BANK = "bank-a"


@pytest.fixture
def single_node_network(tmp_path: Path) -> Iterator[LocalNetwork]:
    """A network with a single validator, not yet started."""
    network = LocalNetwork.init(tmp_path / "network", members=1)
    yield network
    network.stop()


def start_node_with_output(network: LocalNetwork, output: int) -> ChildProcess:
    """Start the node with its output redirected to the file descriptor `output`."""
    config = network.node_folder(BANK) / "node.toml"
    command = [sys.executable, "-m", "tallystick.node", "run", "--config", str(config)]
    process = subprocess.Popen(command, stdout=output, stderr=output, stdin=subprocess.DEVNULL)
    network.running[BANK] = ChildProcess(BANK, process, Path(os.devnull))
    return network.running[BANK]


def read_log_events(network: LocalNetwork, name: str) -> list[dict[str, object]]:
    lines = (network.node_folder(name) / "node.log").read_text().splitlines()
    return [json.loads(line) for line in lines if line.startswith("{")]


@pytest.mark.parametrize("reads", [True, False], ids=["the reader sleeps", "the reader has gone"])
def test_node_runs_and_stops_with_unread_log_pipe(
    single_node_network: LocalNetwork, reads: bool
) -> None:
    config = single_node_network.node_folder(BANK) / "node.toml"
    config.write_text(config.read_text().replace("jwks =", 'log_level = "debug"\njwks =', 1))
    read_fd, write_fd = os.pipe()
    start_node_with_output(single_node_network, write_fd)
    os.close(write_fd)
    if not reads:
        os.close(read_fd)
    try:
        single_node_network.wait_ready(BANK)
        # Even an idle network logs a few lines per block, which eventually fills the pipe and the
        # queue.
        if not reads:
            wait_until(
                lambda: (
                    single_node_network.fetch_metrics(BANK)["tallystick_log_lines_dropped_total"]
                    > 0
                )
            )
        height = single_node_network.status(BANK)["height"]
        wait_until(lambda: single_node_network.status(BANK)["height"] > height + 2)
        assert single_node_network.signal(BANK, signal.SIGTERM) == 0
    finally:
        if reads:
            os.close(read_fd)


def test_reload_applies_peer_change_and_ignores_invalid_config(
    tmp_path: Path,
) -> None:
    network = LocalNetwork.init(tmp_path / "network")
    config = network.node_folder(BANK) / "node.toml"
    original = config.read_text()
    port = int(
        network.node_folder("bank-d")
        .joinpath("node.toml")
        .read_text()
        .split("peer_port = ")[1]
        .split()[0]
    )
    try:
        config.write_text(original.replace(f"port = {port}", "port = 1"))
        network.start_all(observer=False)
        assert 3 not in network.status(BANK)["peers_up"]

        config.write_text(original.replace("id = 0", "id = ", 1))
        network.running[BANK].process.send_signal(signal.SIGHUP)
        wait_until(lambda: network.fetch_metrics(BANK)["tallystick_configuration_usable"] == 0)
        assert len(network.status(BANK)["peers_up"]) == 2

        config.write_text(
            original.replace("jwks =", 'ready_lag_ms = 9_000\nlog_level = "debug"\njwks =', 1)
        )
        network.running[BANK].process.send_signal(signal.SIGHUP)
        wait_until(lambda: 3 in network.status(BANK)["peers_up"])
        assert network.fetch_metrics(BANK)["tallystick_configuration_usable"] == 1
        log = network.running[BANK].log
        wait_until(lambda: "configuration read again" in log.read_text())
        reload_events = [
            event
            for event in read_log_events(network, BANK)
            if event.get("event") == "configuration read again"
        ]
        assert reload_events[-1]["taken_over"] == ["peer 3 (bank-d): port", "log_level"]
        assert reload_events[-1]["needs_a_restart"] == ["ready_lag_ms"]
        wait_until(
            lambda: any(event.get("event") == "trace" for event in read_log_events(network, BANK))
        )
        link_down_events = [
            event for event in read_log_events(network, BANK) if event.get("event") == "link down"
        ]
        assert link_down_events == []
    finally:
        network.stop()


def test_node_status_works_with_expired_certificate(
    single_node_network: LocalNetwork,
) -> None:
    from datetime import UTC, datetime, timedelta

    from cryptography import x509
    from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePrivateKey
    from cryptography.hazmat.primitives.hashes import SHA256
    from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key

    keys_folder = single_node_network.node_folder(BANK) / "keys"
    certificate = x509.load_pem_x509_certificate((keys_folder / "tls.crt").read_bytes())
    key = load_pem_private_key((keys_folder / "tls.key").read_bytes(), None)
    assert isinstance(key, EllipticCurvePrivateKey)
    expired = (
        x509.CertificateBuilder()
        .subject_name(certificate.subject)
        .issuer_name(certificate.issuer)
        .public_key(certificate.public_key())
        .serial_number(certificate.serial_number)
        .not_valid_before(datetime.now(UTC) - timedelta(days=20))
        .not_valid_after(datetime.now(UTC) - timedelta(days=10))
        .sign(key, SHA256())
    )
    (keys_folder / "tls.crt").write_bytes(expired.public_bytes(Encoding.PEM))
    config = str(single_node_network.node_folder(BANK) / "node.toml")
    single_node_network.start(BANK)
    command = [sys.executable, "-m", "tallystick.node", "status", "--config", config]
    wait_until(lambda: subprocess.run(command, capture_output=True, check=False).returncode == 0)
