"""Checks that the configured peers accept this node's certificate and that their clocks agree with
ours.

The check connects as a node would: with mutual TLS, and only to the address in node.toml. Peers
report their time in whole seconds, so only larger clock differences are detected.
"""

import ssl
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from email.utils import parsedate_to_datetime
from functools import partial
from http import HTTPStatus

from tallystick.cli.doctor.findings import (
    Finding,
    error_finding,
    ok,
    unchecked_finding,
    warning_finding,
)
from tallystick.network.handshake import dials
from tallystick.network.transport.dialer import DIAL_SECONDS_MAX, PATH
from tallystick.network.transport.https_client import BadHttpResponse, HttpsClient
from tallystick.network.transport.peer_connections import Peer, pin_fault
from tallystick.network.transport.tls import Identity, dialing_context
from tallystick.network.wire.errors import OperationalError
from tallystick.network.wire.ids import NodeId

CONCURRENT_CHECKS = 16


def diagnose_peers(
    me: NodeId, identity: Identity, peers: Sequence[Peer], precision_ms: int
) -> Iterator[Finding]:
    """Yield a finding for each peer that has an address. `precision_ms` is the maximum allowed
    clock skew.
    """
    asked = [peer for peer in peers if peer.host and pin_fault(peer) is None]
    with ThreadPoolExecutor(CONCURRENT_CHECKS) as pool:
        yield from pool.map(partial(_ask, me, identity, precision_ms), asked)


@dataclass(frozen=True, slots=True)
class _Answer:
    """A peer's HTTP response, with the local times at which the request started and ended."""

    status: int
    date: str
    began: float
    ended: float


def _ask(me: NodeId, identity: Identity, precision_ms: int, peer: Peer) -> Finding:
    """Connect to one peer and return the finding."""
    about, place = f"peer {peer.name}", f"{peer.host}:{peer.port}"
    try:
        answer = _request(identity, peer)
    except (OSError, OperationalError) as error:
        return _connection_failure(about, place, error)
    if answer.status == HTTPStatus.GONE:
        return error_finding(about, f"{place} reports that this node is no longer a validator")
    if answer.status == HTTPStatus.FORBIDDEN and dials(me, peer.node):
        return error_finding(
            about,
            f"{place} has a different key pinned for this node: send that bank this node's tls.crt",
        )
    return _clock(about, place, answer, precision_ms)


def _request(identity: Identity, peer: Peer) -> _Answer:
    context = dialing_context(identity, (peer.certificate_pem,))
    began = time.time()
    with HttpsClient(peer.host, peer.port, context, DIAL_SECONDS_MAX).stream("GET", PATH) as answer:
        return _Answer(answer.status, answer.getheader("Date", ""), began, time.time())


def _connection_failure(about: str, place: str, error: Exception) -> Finding:
    """Return a finding that explains a failed connection to a peer."""
    match error:
        case OperationalError():
            return unchecked_finding(about, str(error))
        case ssl.SSLCertVerificationError():
            return error_finding(
                about, f"{place} presented a different certificate than the one configured for it"
            )
        case ssl.SSLError(reason="WRONG_VERSION_NUMBER" | "RECORD_LAYER_FAILURE"):
            return error_finding(about, f"the server at {place} is not a Tallystick node")
        case ssl.SSLError() | ConnectionResetError() | BadHttpResponse():
            why = (
                "that bank has not added this node as a peer, or has not reloaded its configuration"
            )
            return error_finding(about, f"{place} does not accept this node's certificate: {why}")
        case OSError(strerror=why):
            return warning_finding(about, f"{place} does not respond: {why or error}. Check that it is running and not " "blocked by a firewall")  # fmt: skip
    return warning_finding(about, f"{place}: {error}")


def _clock(about: str, place: str, answer: _Answer, precision_ms: int) -> Finding:
    """Check the peer's clock using its `Date` header, which is truncated to whole seconds."""
    try:
        said = parsedate_to_datetime(answer.date).timestamp()
    except ValueError:
        return ok(about, f"{place} answers")
    apart = max(said - answer.ended, answer.began - (said + 1), 0.0)
    if apart * 1_000 > precision_ms:
        word = "ahead of" if said > answer.ended else "behind"
        return error_finding(about, f"{place} answers, but its clock is at least {apart:.1f} s {word} ours", "timedatectl")  # fmt: skip
    return ok(about, f"{place} answers, and its clock is within a second of ours")
