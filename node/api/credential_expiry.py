"""Finds the expiry times of the certificates that a node uses."""

from collections.abc import Iterator
from functools import partial

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from tallystick.network.transport.tls import spki_hash
from tallystick.node.config import NodeConfig
from tallystick.server.http.expiry_monitor import expiring_clients
from tallystick.server.process.credential_expiry import (
    CredentialKind,
    Expiry,
    expiry_of,
)


def expiring_of_node(config: NodeConfig) -> Iterator[Expiry]:
    """Yield the expiry times of the node's own certificate and those of its peers and clients."""
    yield from expiry_of(CredentialKind.CERTIFICATE, config.name, config.tls_certificate)
    for peer in config.peers:
        read = partial(peer_certificate_end, tls_key_hash=peer.tls_key_hash)
        yield from expiry_of(CredentialKind.CERTIFICATE, peer.name, peer.certificate, read)
    yield from expiring_clients(config.principals)


def peer_certificate_end(pem: bytes, tls_key_hash: str) -> int:
    """Return the latest expiry time among the certificates for a peer's key in `pem`. The file may
    contain both an old and a renewed certificate.
    """
    ends = [
        (spki_hash(each.public_bytes(Encoding.DER)).hex(), each.not_valid_after_utc.timestamp())
        for each in x509.load_pem_x509_certificates(pem)
    ]
    fitting = [end_s for key, end_s in ends if key == tls_key_hash.lower()]
    return int(max(fitting, default=ends[0][1]))
