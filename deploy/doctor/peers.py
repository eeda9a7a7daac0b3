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

from tallystick.common.address import HostPort
from tallystick.common.errors import OperationalError
from tallystick.deploy.doctor.findings import (
    Finding,
    error_finding,
    ok_finding,
    unchecked_finding,
    warning_finding,
)
from tallystick.network.handshake import should_dial
from tallystick.network.transport.dialer import DIAL_SECONDS_MAX, PATH
from tallystick.network.transport.https_client import BadHttpResponse, HttpsClient
from tallystick.network.transport.peer import Peer, find_pinned_certificate_error
from tallystick.network.transport.tls import Identity, create_client_context
from tallystick.network.wire.ids import NodeId

CONCURRENT_CHECKS = 16


def diagnose_peers(
    node_id: NodeId, identity: Identity, peers: Sequence[Peer], precision_ms: int
) -> Iterator[Finding]:
    """Yield a finding for each peer that has an address. `precision_ms` is the maximum allowed
    clock skew.
    """
    dialable_peers = [
        peer for peer in peers if peer.host and find_pinned_certificate_error(peer) is None
    ]
    with ThreadPoolExecutor(CONCURRENT_CHECKS) as pool:
        yield from pool.map(partial(_check_peer, node_id, identity, precision_ms), dialable_peers)


@dataclass(frozen=True, slots=True)
class _PeerResponse:
    """A peer's HTTP response, with the local times at which the request started and ended."""

    status: int
    date: str
    started_at: float
    ended_at: float


def _check_peer(node_id: NodeId, identity: Identity, precision_ms: int, peer: Peer) -> Finding:
    subject = f"peer {peer.name}"
    address = str(HostPort(peer.host, peer.port))
    try:
        response = _probe_peer(identity, peer)
    except (OSError, OperationalError) as error:
        return _explain_connection_failure(subject, address, error)
    if response.status == HTTPStatus.GONE:
        return error_finding(subject, f"{address} reports that this node is no longer a validator")
    if response.status == HTTPStatus.FORBIDDEN and should_dial(node_id, peer.node):
        return error_finding(
            subject,
            f"{address} has a different key pinned for this node: send that bank this node's tls.crt",
        )
    return _check_peer_clock(subject, address, response, precision_ms)


def _probe_peer(identity: Identity, peer: Peer) -> _PeerResponse:
    context = create_client_context(identity, (peer.certificate_pem,))
    started_at = time.time()
    with HttpsClient(peer.host, peer.port, context, DIAL_SECONDS_MAX).stream(
        "GET", PATH
    ) as response:
        return _PeerResponse(
            response.status, response.getheader("Date", ""), started_at, time.time()
        )


def _explain_connection_failure(subject: str, address: str, error: Exception) -> Finding:
    match error:
        case OperationalError():
            return unchecked_finding(subject, str(error))
        case ssl.SSLCertVerificationError():
            return error_finding(
                subject,
                f"{address} presented a different certificate than the one configured for it",
            )
        case ssl.SSLError(reason="WRONG_VERSION_NUMBER" | "RECORD_LAYER_FAILURE"):
            return error_finding(subject, f"the server at {address} is not a Tallystick node")
        case ssl.SSLError() | ConnectionResetError() | BadHttpResponse():
            reason = (
                "that bank has not added this node as a peer, or has not reloaded its configuration"
            )
            return error_finding(
                subject, f"{address} does not accept this node's certificate: {reason}"
            )
        case OSError(strerror=reason):
            return warning_finding(
                subject,
                f"{address} does not respond: {reason or error}. Check that it is running and not "
                "blocked by a firewall",
            )
    return warning_finding(subject, f"{address}: {error}")


def _check_peer_clock(
    subject: str, address: str, response: _PeerResponse, precision_ms: int
) -> Finding:
    """Check the peer's clock using its `Date` header, which is truncated to whole seconds."""
    try:
        peer_time = parsedate_to_datetime(response.date).timestamp()
    except ValueError:
        return ok_finding(subject, f"{address} answers")
    ahead_s = peer_time - response.ended_at
    behind_s = response.started_at - (peer_time + 1)
    skew_s = max(ahead_s, behind_s, 0.0)
    if skew_s * 1_000 > precision_ms:
        direction = "ahead of" if peer_time > response.ended_at else "behind"
        return error_finding(
            subject,
            f"{address} answers, but its clock is at least {skew_s:.1f} s {direction} ours",
            "timedatectl",
        )
    return ok_finding(subject, f"{address} answers, and its clock is within a second of ours")
