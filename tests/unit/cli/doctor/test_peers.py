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

from tallystick.cli.doctor.findings import Finding, Verdict
from tallystick.cli.doctor.peers import diagnose_peers
from tallystick.network.transport.peer_connections import Peer
from tallystick.network.transport.tls import Identity, listening_context, make_identity, spki_hash
from tallystick.network.wire.ids import NodeId

ME, PEER = NodeId(0), NodeId(1)


def identity(folder: Path, name: str) -> Identity:
    made = Identity(folder / f"{name}.key", folder / f"{name}.crt")
    make_identity(name, made.key, made.certificate)
    return made


@pytest.fixture(scope="module")
def known(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Identity]:
    folder = tmp_path_factory.mktemp("keys")
    return {name: identity(folder, name) for name in ("me", "peer", "stranger")}


@contextmanager
def listening(
    shows: Identity, trusts: Identity, status: int = 400, off_s: float = 0.0
) -> Iterator[int]:
    """Run a fake peer with the given HTTP status and clock offset, and yield its port."""

    class Answer(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response_only(status)
            self.send_header("Date", formatdate(time.time() + off_s, usegmt=True))
            self.send_header("Content-Length", "0")
            self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Answer) as server:
        context = listening_context(shows, (trusts.certificate.read_text(),))
        server.socket = context.wrap_socket(server.socket, server_side=True)
        thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01})
        thread.start()
        try:
            yield server.server_port
        finally:
            server.shutdown()
            thread.join()


def asked(known: dict[str, Identity], port: int) -> Finding:
    certificate = known["peer"].certificate.read_text()
    peer = Peer(PEER, "bank-b", spki_hash(certificate.encode()), certificate, "127.0.0.1", port)
    (finding,) = diagnose_peers(ME, known["me"], [peer], 500)
    return finding


def test_a_peer_that_knows_us_and_has_our_time_is_well(known: dict[str, Identity]) -> None:
    with listening(known["peer"], known["me"]) as port:
        assert asked(known, port).verdict is Verdict.OK


@pytest.mark.control(
    "PCI 10.6.1", "`tallystick doctor` reports a clock that differs from other banks' clocks"
)
@pytest.mark.parametrize(("off_s", "word"), [(5.0, "ahead of ours"), (-5.0, "behind ours")])
def test_a_clock_that_differs_is_to_be_mended(
    known: dict[str, Identity], off_s: float, word: str
) -> None:
    with listening(known["peer"], known["me"], off_s=off_s) as port:
        found = asked(known, port)
    assert found.verdict is Verdict.MEND
    assert word in found.says


def test_a_bank_that_has_not_added_us_is_told_from_one_that_is_down(
    known: dict[str, Identity],
) -> None:
    with listening(known["peer"], known["stranger"]) as port:
        assert "does not accept this node's certificate" in asked(known, port).says


def test_another_certificate_than_ours_of_it_is_named(known: dict[str, Identity]) -> None:
    with listening(known["stranger"], known["me"]) as port:
        assert "a different certificate" in asked(known, port).says


@pytest.mark.parametrize(
    ("status", "says"), [(410, "no longer a validator"), (403, "a different key")]
)
def test_what_the_peer_itself_objects_to_is_passed_on(
    known: dict[str, Identity], status: int, says: str
) -> None:
    with listening(known["peer"], known["me"], status) as port:
        found = asked(known, port)
    assert found.verdict is Verdict.MEND
    assert says in found.says
