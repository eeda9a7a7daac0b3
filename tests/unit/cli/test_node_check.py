"""Tests that `tallystick node check` reports every problem that would prevent the node from
starting.
"""

import asyncio
import json
import os
import shutil
import socket
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key
from typer.testing import CliRunner, Result

from tallystick.cli.node.commands import node_app
from tallystick.deploy.local_network.network_init import NetworkPlan, create_network
from tallystick.network.transport.tls import create_tls_identity, spki_hash
from tallystick.node.composition import compose_node
from tallystick.node.config import load_config
from tallystick.node.runtime.vote_signer import write_vote_key
from tallystick.node.storage.folder_lock import FolderLock
from tallystick.testing import free_base_port

NOW_MS = 1_700_000_000_000


@pytest.fixture(scope="module")
def network_folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("network")
    create_network(NetworkPlan(folder, members=2, banks=2), NOW_MS)
    return folder


@pytest.fixture
def node_folder(network_folder: Path, tmp_path: Path) -> Path:
    """Return bank-a's directory in a fresh copy of the network, configured with free ports."""
    shutil.copytree(network_folder, tmp_path / "net")
    folder = tmp_path / "net" / "nodes" / "bank-a"
    config = load_config(folder / "node.toml")
    text = (folder / "node.toml").read_text()
    for port in (config.api_port, config.peer_port):
        text = text.replace(f"port = {port}", f"port = {free_base_port(1)}", 1)
    (folder / "node.toml").write_text(text)
    return folder


def run_check(folder: Path, *extra_args: str) -> Result:
    return CliRunner().invoke(
        node_app, ["check", "--config", str(folder / "node.toml"), *extra_args]
    )


def read_all_files(folder: Path) -> dict[str, bytes]:
    return {str(path): path.read_bytes() for path in folder.rglob("*") if path.is_file()}


def test_check_of_healthy_node_changes_nothing(node_folder: Path) -> None:
    before = read_all_files(node_folder)
    result = run_check(node_folder)
    assert (result.exit_code, result.output) == (0, "bank-a: no problems found\n")
    assert read_all_files(node_folder) == before


def test_check_with_existing_ledger_changes_nothing(node_folder: Path) -> None:
    async def create_ledger() -> None:
        await compose_node(load_config(node_folder / "node.toml")).components[0].stop()

    asyncio.run(create_ledger())
    before = read_all_files(node_folder)
    assert run_check(node_folder).exit_code == 0
    (node_folder / "keys" / "vote.key").unlink()
    write_vote_key(node_folder / "keys" / "vote.key")
    result = run_check(node_folder)
    assert result.exit_code == 1
    assert "is not the key that genesis lists for node 0" in result.output
    assert {
        path for path, data in read_all_files(node_folder).items() if before.get(path) != data
    } == {str(node_folder / "keys" / "vote.key")}


def corrupt_genesis(folder: Path) -> None:
    (folder.parent.parent / "genesis.json").write_text("{}")


def replace_tls_certificate(folder: Path) -> None:
    create_tls_identity("other", folder / "other.key", folder / "other.crt")
    shutil.copy(folder / "other.crt", folder / "keys" / "tls.crt")


def make_vote_key_readable(folder: Path) -> None:
    (folder / "keys" / "vote.key").chmod(0o644)


def corrupt_storage_key(folder: Path) -> None:
    (folder / "keys" / "storage.key").write_text("not a key")


@pytest.mark.parametrize(
    ("spoil", "sentence"),
    [
        (corrupt_genesis, "genesis.json cannot be used"),
        (replace_tls_certificate, "cannot use"),
        (make_vote_key_readable, "chmod 600"),
        (corrupt_storage_key, "storage.key"),
    ],
)
def test_startup_problem_is_reported(
    node_folder: Path, spoil: Callable[[Path], None], sentence: str
) -> None:
    spoil(node_folder)
    result = run_check(node_folder)
    assert result.exit_code == 1
    assert sentence in result.output


def test_all_problems_are_reported_together(node_folder: Path) -> None:
    make_vote_key_readable(node_folder)
    replace_tls_certificate(node_folder)
    assert len(json.loads(run_check(node_folder, "--json").output)["stops_the_start"]) == 2


def test_bad_peer_certificate_is_reported_as_link_problem(node_folder: Path) -> None:
    (node_folder.parent / "bank-b" / "keys" / "tls.crt").write_text("not a certificate")
    report = json.loads(run_check(node_folder, "--json").output)
    assert report["stops_the_start"] == []
    (message,) = report["costs_a_link"]
    assert "the certificate of peer 1 (bank-b), " in message
    assert message.endswith("tls.crt, cannot be read: the file contains no valid certificate")


def test_full_disk_is_reported(node_folder, monkeypatch):
    full_disk_stats = (*os.statvfs(node_folder)[:4], 10, 10, *os.statvfs(node_folder)[6:])
    monkeypatch.setattr("os.statvfs", lambda _: os.statvfs_result(full_disk_stats))
    result = run_check(node_folder)
    assert (result.exit_code, "is full: 40 kB free" in result.output) == (1, True), result.output


def test_peer_pin_differing_from_genesis_is_reported(node_folder: Path) -> None:
    keys_folder = node_folder.parent / "bank-b" / "keys"
    old_pin = spki_hash((keys_folder / "tls.crt").read_bytes()).hex()
    (keys_folder / "tls.key").unlink()
    new_pin = create_tls_identity("other", keys_folder / "tls.key", keys_folder / "tls.crt").hex()
    config = node_folder / "node.toml"
    config.write_text(config.read_text().replace(old_pin, new_pin))
    report = json.loads(run_check(node_folder, "--json").output)
    message = "the pinned key of peer 1 (bank-b) differs from the genesis document"
    assert (report["stops_the_start"], report["costs_a_link"]) == ([], [message])


def test_used_port_is_reported_unless_node_is_running(node_folder: Path) -> None:
    config = load_config(node_folder / "node.toml")
    with socket.create_server(("127.0.0.1", config.api_port)):
        assert f"cannot listen on 127.0.0.1:{config.api_port}" in run_check(node_folder).output
        lock = FolderLock(config.data)
        result = run_check(node_folder)
        lock.release()
    assert result.exit_code == 0
    assert "the node is running, so its ledger and addresses were not checked" in result.output


def test_observer_passes_check(node_folder: Path) -> None:
    """An observer is not listed in the genesis document, which is not an error."""
    observer = node_folder.parent.parent / "observers" / "regulator"
    text = (observer / "node.toml").read_text()
    port = load_config(observer / "node.toml").api_port
    (observer / "node.toml").write_text(
        text.replace(f"port = {port}", f"port = {free_base_port(1)}", 1)
    )
    result = run_check(observer)
    assert (result.exit_code, result.output) == (0, "regulator: no problems found\n")


@pytest.mark.control("PCI 4.2.1.1", "`tallystick node check` reports certificates that expire soon")
def test_expiring_certificate_gives_warning_only(node_folder: Path) -> None:
    path, key_path = node_folder / "keys" / "tls.crt", node_folder / "keys" / "tls.key"
    certificate = x509.load_pem_x509_certificate(path.read_bytes())
    private_key = load_pem_private_key(key_path.read_bytes(), None)
    assert isinstance(private_key, ec.EllipticCurvePrivateKey)
    renewed = (
        x509.CertificateBuilder()
        .subject_name(certificate.subject)
        .issuer_name(certificate.issuer)
        .public_key(private_key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(certificate.not_valid_before_utc)
        .not_valid_after(datetime.now(UTC) + timedelta(days=20, hours=12))
        .sign(private_key, SHA256())
    )
    path.write_bytes(renewed.public_bytes(Encoding.PEM))
    result = run_check(node_folder)
    assert (result.exit_code, "no problems found" in result.output) == (0, True)
    assert "warning: the certificate of bank-a expires in 20 days" in result.output
    assert json.loads(run_check(node_folder, "--json").output)["expires"] == [
        "the certificate of bank-a expires in 20 days"
    ]
