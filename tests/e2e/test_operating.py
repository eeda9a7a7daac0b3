"""A running node copes with an unwritable log, configuration changes, and terminal or disk
failures.
"""

import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from localnet.network import ChildProcess, LocalNetwork

BANK = "bank-a"


@pytest.fixture
def alone(tmp_path: Path) -> Iterator[LocalNetwork]:
    """A network with a single validator, not yet started."""
    network = LocalNetwork.init(tmp_path / "network", members=1)
    yield network
    network.stop()


def start_into(network: LocalNetwork, output: int) -> ChildProcess:
    """Start the node with its output redirected to the file descriptor `output`."""
    config = network.folder_of(BANK) / "node.toml"
    command = [sys.executable, "-m", "tallystick.node", "run", "--config", str(config)]
    process = subprocess.Popen(command, stdout=output, stderr=output, stdin=subprocess.DEVNULL)
    network.running[BANK] = ChildProcess(BANK, process, Path(os.devnull))
    return network.running[BANK]


def eventually(fulfilled: Callable[[], bool], timeout_s: float = 120.0) -> None:
    until = time.monotonic() + timeout_s
    while not fulfilled():
        assert time.monotonic() < until
        time.sleep(0.05)


def log_of(network: LocalNetwork, name: str) -> list[dict[str, object]]:
    lines = (network.folder_of(name) / "node.log").read_text().splitlines()
    return [json.loads(line) for line in lines if line.startswith("{")]


@pytest.mark.timeout(400)
@pytest.mark.parametrize("reads", [True, False], ids=["the reader sleeps", "the reader has gone"])
def test_a_node_goes_on_and_stops_in_order_whatever_becomes_of_its_log(
    alone: LocalNetwork, reads: bool
) -> None:
    config = alone.folder_of(BANK) / "node.toml"
    config.write_text(config.read_text().replace("jwks =", 'log_level = "debug"\njwks =', 1))
    read, write = os.pipe()
    start_into(alone, write)
    os.close(write)
    if not reads:
        os.close(read)
    try:
        alone.wait_ready(BANK, 120)
        # Even an idle network logs a few lines per block, which eventually fills the pipe and the
        # queue.
        if not reads:
            eventually(lambda: alone.metrics(BANK)["tallystick_log_lines_dropped_total"] > 0)
        height = alone.status(BANK)["height"]
        eventually(lambda: alone.status(BANK)["height"] > height + 2)
        assert alone.signal(BANK, signal.SIGTERM, 60) == 0
    finally:
        if reads:
            os.close(read)


@pytest.mark.timeout(500)
def test_a_running_node_takes_a_new_peer_over_and_a_broken_file_changes_nothing(
    tmp_path: Path,
) -> None:
    network = LocalNetwork.init(tmp_path / "network")
    config = network.folder_of(BANK) / "node.toml"
    whole = config.read_text()
    port = int(network.folder_of("bank-d").joinpath("node.toml").read_text().split("peer_port = ")[1].split()[0])  # fmt: skip
    try:
        config.write_text(whole.replace(f"port = {port}", "port = 1"))
        network.start_all(observer=False, timeout_s=120)
        assert 3 not in network.status(BANK)["peers_up"]

        config.write_text(whole.replace("id = 0", "id = ", 1))
        network.running[BANK].process.send_signal(signal.SIGHUP)
        eventually(lambda: network.metrics(BANK)["tallystick_configuration_usable"] == 0)
        assert len(network.status(BANK)["peers_up"]) == 2

        config.write_text(
            whole.replace("jwks =", 'ready_lag_ms = 9_000\nlog_level = "debug"\njwks =', 1)
        )
        network.running[BANK].process.send_signal(signal.SIGHUP)
        eventually(lambda: 3 in network.status(BANK)["peers_up"])
        assert network.metrics(BANK)["tallystick_configuration_usable"] == 1
        told = [
            each
            for each in log_of(network, BANK)
            if each.get("event") == "configuration read again"
        ]
        assert told[-1]["taken_over"] == ["peer 3 (bank-d): port", "log_level"]
        assert told[-1]["needs_a_restart"] == ["ready_lag_ms"]
        eventually(lambda: any(each.get("event") == "trace" for each in log_of(network, BANK)))
        downs = [each for each in log_of(network, BANK) if each.get("event") == "link down"]
        assert downs == []
    finally:
        network.stop()


@pytest.mark.timeout(300)
def test_a_certificate_that_has_run_out_is_good_enough_for_the_nodes_own_commands(
    alone: LocalNetwork,
) -> None:
    from datetime import UTC, datetime, timedelta

    from cryptography import x509
    from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePrivateKey
    from cryptography.hazmat.primitives.hashes import SHA256
    from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key

    keys = alone.folder_of(BANK) / "keys"
    old = x509.load_pem_x509_certificate((keys / "tls.crt").read_bytes())
    key = load_pem_private_key((keys / "tls.key").read_bytes(), None)
    assert isinstance(key, EllipticCurvePrivateKey)
    expired = (
        x509.CertificateBuilder()
        .subject_name(old.subject)
        .issuer_name(old.issuer)
        .public_key(old.public_key())
        .serial_number(old.serial_number)
        .not_valid_before(datetime.now(UTC) - timedelta(days=20))
        .not_valid_after(datetime.now(UTC) - timedelta(days=10))
        .sign(key, SHA256())
    )
    (keys / "tls.crt").write_bytes(expired.public_bytes(Encoding.PEM))
    config = str(alone.folder_of(BANK) / "node.toml")
    alone.start(BANK)
    command = [sys.executable, "-m", "tallystick.node", "status", "--config", config]
    eventually(lambda: subprocess.run(command, capture_output=True, check=False).returncode == 0)
