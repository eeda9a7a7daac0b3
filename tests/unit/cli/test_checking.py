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

from tallystick.cli.bootstrap.network_init import NetworkPlan, found
from tallystick.cli.node.commands import node_app
from tallystick.network.transport.tls import make_identity, spki_hash
from tallystick.node.composition import compose_node
from tallystick.node.config import load_config
from tallystick.node.storage.folder_lock import FolderLock
from tallystick.testing import free_base_port

NOW_MS = 1_700_000_000_000


@pytest.fixture(scope="module")
def founded(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("network")
    found(NetworkPlan(folder, members=2, banks=2), NOW_MS)
    return folder


@pytest.fixture
def node(founded: Path, tmp_path: Path) -> Path:
    """Return bank-a's directory in a fresh copy of the network, configured with free ports."""
    shutil.copytree(founded, tmp_path / "net")
    folder = tmp_path / "net" / "nodes" / "bank-a"
    config = load_config(folder / "node.toml")
    text = (folder / "node.toml").read_text()
    for port in (config.api_port, config.peer_port):
        text = text.replace(f"port = {port}", f"port = {free_base_port(1)}", 1)
    (folder / "node.toml").write_text(text)
    return folder


def run(node: Path, *more: str) -> Result:
    return CliRunner().invoke(node_app, ["check", "--config", str(node / "node.toml"), *more])


def files(node: Path) -> dict[str, bytes]:
    return {str(path): path.read_bytes() for path in node.rglob("*") if path.is_file()}


def test_a_node_that_may_start_is_left_as_it_was(node: Path) -> None:
    before = files(node)
    done = run(node)
    assert (done.exit_code, done.output) == (0, "bank-a: no problems found\n")
    assert files(node) == before


def test_a_ledger_that_is_there_is_looked_at_without_a_change(node: Path) -> None:
    async def begin() -> None:
        await compose_node(load_config(node / "node.toml")).parts[0].stop()

    asyncio.run(begin())
    before = files(node)
    assert run(node).exit_code == 0
    shutil.copy(node.parent / "bank-b" / "keys" / "vote.key", node / "keys" / "vote.key")
    done = run(node)
    assert done.exit_code == 1
    assert "is not the key that genesis lists for node 0" in done.output
    assert {path for path, data in files(node).items() if before.get(path) != data} == {
        str(node / "keys" / "vote.key")
    }


def spoil_genesis(node: Path) -> None:
    (node.parent.parent / "genesis.json").write_text("{}")


def spoil_tls(node: Path) -> None:
    make_identity("other", node / "other.key", node / "other.crt")
    shutil.copy(node / "other.crt", node / "keys" / "tls.crt")


def open_key(node: Path) -> None:
    (node / "keys" / "vote.key").chmod(0o644)


def spoil_storage_key(node: Path) -> None:
    (node / "keys" / "storage.key").write_text("not a key")


@pytest.mark.parametrize(
    ("spoil", "sentence"),
    [
        (spoil_genesis, "genesis.json cannot be used"),
        (spoil_tls, "cannot use"),
        (open_key, "chmod 600"),
        (spoil_storage_key, "storage.key"),
    ],
)
def test_what_would_stop_the_start_is_told(
    node: Path, spoil: Callable[[Path], None], sentence: str
) -> None:
    spoil(node)
    done = run(node)
    assert done.exit_code == 1
    assert sentence in done.output


def test_every_fault_is_told_at_once(node: Path) -> None:
    open_key(node)
    spoil_tls(node)
    assert len(json.loads(run(node, "--json").output)["stops_the_start"]) == 2


def test_a_bad_certificate_of_a_peer_is_told_as_what_it_costs(node: Path) -> None:
    (node.parent / "bank-b" / "keys" / "tls.crt").write_text("not a certificate")
    told = json.loads(run(node, "--json").output)
    assert told["stops_the_start"] == []
    (sentence,) = told["costs_a_link"]
    assert "the certificate of peer 1 (bank-b), " in sentence
    assert sentence.endswith("tls.crt, cannot be read: the file contains no valid certificate")


def test_a_full_disk_is_told(node, monkeypatch):
    full = (*os.statvfs(node)[:4], 10, 10, *os.statvfs(node)[6:])
    monkeypatch.setattr("os.statvfs", lambda _: os.statvfs_result(full))
    done = run(node)
    assert (done.exit_code, "is full: 40 kB free" in done.output) == (1, True), done.output


def test_a_peer_pinned_to_somebody_elses_key_is_told(node: Path) -> None:
    keys = node.parent / "bank-b" / "keys"
    before = spki_hash((keys / "tls.crt").read_bytes()).hex()
    (keys / "tls.key").unlink()
    other = make_identity("other", keys / "tls.key", keys / "tls.crt").hex()
    config = node / "node.toml"
    config.write_text(config.read_text().replace(before, other))
    told = json.loads(run(node, "--json").output)
    sentence = "the pinned key of peer 1 (bank-b) differs from the genesis document"
    assert (told["stops_the_start"], told["costs_a_link"]) == ([], [sentence])


def test_a_port_that_is_taken_is_told_unless_the_node_itself_runs(node: Path) -> None:
    config = load_config(node / "node.toml")
    with socket.create_server(("127.0.0.1", config.api_port)):
        assert f"cannot listen on 127.0.0.1:{config.api_port}" in run(node).output
        lock = FolderLock(config.data)
        done = run(node)
        lock.release()
    assert done.exit_code == 0
    assert "the node is running, so its ledger and addresses were not checked" in done.output


def test_an_observer_is_checked_by_its_own_rules(node: Path) -> None:
    """An observer is not listed in the genesis document, which is not an error."""
    observer = node.parent.parent / "observers" / "regulator"
    text = (observer / "node.toml").read_text()
    port = load_config(observer / "node.toml").api_port
    (observer / "node.toml").write_text(
        text.replace(f"port = {port}", f"port = {free_base_port(1)}", 1)
    )
    done = run(observer)
    assert (done.exit_code, done.output) == (0, "regulator: no problems found\n")


@pytest.mark.control("PCI 4.2.1.1", "`tallystick node check` reports certificates that expire soon")
def test_what_expires_soon_is_told_and_stops_nothing(node: Path) -> None:
    path, key = node / "keys" / "tls.crt", node / "keys" / "tls.key"
    old = x509.load_pem_x509_certificate(path.read_bytes())
    private = load_pem_private_key(key.read_bytes(), None)
    assert isinstance(private, ec.EllipticCurvePrivateKey)
    renewed = (
        x509.CertificateBuilder()
        .subject_name(old.subject)
        .issuer_name(old.issuer)
        .public_key(private.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(old.not_valid_before_utc)
        .not_valid_after(datetime.now(UTC) + timedelta(days=20, hours=12))
        .sign(private, SHA256())
    )
    path.write_bytes(renewed.public_bytes(Encoding.PEM))
    done = run(node)
    assert (done.exit_code, "no problems found" in done.output) == (0, True)
    assert "warning: the certificate of bank-a expires in 20 days" in done.output
    assert json.loads(run(node, "--json").output)["expires"] == [
        "the certificate of bank-a expires in 20 days"
    ]
