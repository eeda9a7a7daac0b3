"""Finds the expiry times of the certificates that a node uses."""

from collections.abc import Iterator
from functools import partial

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from tallystick.network.transport.tls import spki_hash
from tallystick.node.config import NodeConfig
from tallystick.server.http.expiry_monitor import iter_client_certificate_expiries
from tallystick.server.process.credential_expiry import (
    CredentialKind,
    Expiry,
    read_expiry,
)


def iter_node_expiries(config: NodeConfig) -> Iterator[Expiry]:
    """Yield the expiry times of the node's own certificate and those of its peers and clients."""
    yield from read_expiry(CredentialKind.CERTIFICATE, config.name, config.tls_certificate)
    for peer in config.peers:
        read = partial(parse_peer_certificate_expiry, tls_key_hash=peer.tls_key_hash)
        yield from read_expiry(CredentialKind.CERTIFICATE, peer.name, peer.certificate, read)
    yield from iter_client_certificate_expiries(config.principals)


def parse_peer_certificate_expiry(pem: bytes, tls_key_hash: str) -> int:
    """Return the latest expiry time among the certificates for a peer's key in `pem`. The file may
    contain both an old and a renewed certificate.
    """
    expiries = [
        (
            spki_hash(certificate.public_bytes(Encoding.DER)).hex(),
            certificate.not_valid_after_utc.timestamp(),
        )
        for certificate in x509.load_pem_x509_certificates(pem)
    ]
    matching = [expires_s for key_hash, expires_s in expiries if key_hash == tls_key_hash.lower()]
    return int(max(matching, default=expiries[0][1]))
