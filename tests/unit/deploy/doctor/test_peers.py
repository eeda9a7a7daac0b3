"""Tests for the doctor's peer checks, using a local server with a configurable certificate and
clock.
"""

import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from email.utils import formatdate
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest

from tallystick.deploy.doctor.findings import Finding, Verdict
from tallystick.deploy.doctor.peers import diagnose_peers
from tallystick.network.transport.peer import Peer
from tallystick.network.transport.tls import (
    Identity,
    create_server_context,
    create_tls_identity,
    spki_hash,
)
from tallystick.network.wire.ids import NodeId

ME, PEER = NodeId(0), NodeId(1)


def identity(folder: Path, name: str) -> Identity:
    identity = Identity(folder / f"{name}.key", folder / f"{name}.crt")
    create_tls_identity(name, identity.key, identity.certificate)
    return identity


@pytest.fixture(scope="module")
def identities(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Identity]:
    folder = tmp_path_factory.mktemp("keys")
    return {name: identity(folder, name) for name in ("me", "peer", "stranger")}


@contextmanager
def run_fake_peer(
    presented: Identity, trusted: Identity, status: int = 400, clock_offset_s: float = 0.0
) -> Iterator[int]:
    """Run a fake peer with the given HTTP status and clock offset, and yield its port."""

    class FakePeerHandler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response_only(status)
            self.send_header("Date", formatdate(time.time() + clock_offset_s, usegmt=True))
            self.send_header("Content-Length", "0")
            self.end_headers()

    with HTTPServer(("127.0.0.1", 0), FakePeerHandler) as server:
        context = create_server_context(presented, (trusted.certificate.read_text(),))
        server.socket = context.wrap_socket(server.socket, server_side=True)
        thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01})
        thread.start()
        try:
            yield server.server_port
        finally:
            server.shutdown()
            thread.join()


def diagnose_peer(known: dict[str, Identity], port: int) -> Finding:
    certificate = known["peer"].certificate.read_text()
    peer = Peer(PEER, "bank-b", spki_hash(certificate.encode()), certificate, "127.0.0.1", port)
    (finding,) = diagnose_peers(ME, known["me"], [peer], 500)
    return finding


def test_reachable_peer_with_synchronized_clock_passes_check(
    identities: dict[str, Identity],
) -> None:
    with run_fake_peer(identities["peer"], identities["me"]) as port:
        assert diagnose_peer(identities, port).severity is Verdict.OK


@pytest.mark.control(
    "PCI 10.6.1", "`tallystick doctor` reports a clock that differs from other banks' clocks"
)
@pytest.mark.parametrize(("off_s", "word"), [(5.0, "ahead of ours"), (-5.0, "behind ours")])
def test_peer_clock_offset_is_an_error(
    identities: dict[str, Identity], off_s: float, word: str
) -> None:
    with run_fake_peer(identities["peer"], identities["me"], clock_offset_s=off_s) as port:
        finding = diagnose_peer(identities, port)
    assert finding.severity is Verdict.ERROR
    assert word in finding.message


def test_peer_that_rejects_our_certificate_is_reported(
    identities: dict[str, Identity],
) -> None:
    with run_fake_peer(identities["peer"], identities["stranger"]) as port:
        assert "does not accept this node's certificate" in diagnose_peer(identities, port).message


def test_unexpected_peer_certificate_is_reported(identities: dict[str, Identity]) -> None:
    with run_fake_peer(identities["stranger"], identities["me"]) as port:
        assert "a different certificate" in diagnose_peer(identities, port).message


@pytest.mark.parametrize(
    ("status", "says"), [(410, "no longer a validator"), (403, "a different key")]
)
def test_peer_refusal_reason_is_reported(
    identities: dict[str, Identity], status: int, says: str
) -> None:
    with run_fake_peer(identities["peer"], identities["me"], status) as port:
        finding = diagnose_peer(identities, port)
    assert finding.severity is Verdict.ERROR
    assert says in finding.message
