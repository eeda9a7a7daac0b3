"""Which files of a node expire, and how a server looks after them for as long as it is served."""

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
    """Yield the ends of the node's own certificate, its peers' and its clients'."""
    yield from expiry_of(CredentialKind.CERTIFICATE, config.name, config.tls_certificate)
    for peer in config.peers:
        read = partial(peer_certificate_end, tls_key_hash=peer.tls_key_hash)
        yield from expiry_of(CredentialKind.CERTIFICATE, peer.name, peer.certificate, read)
    yield from expiring_clients(config.principals)


def peer_certificate_end(pem: bytes, tls_key_hash: str) -> int:
    """When a peer's file ends: with the last of the certificates for its key, since a renewed one stands beside the old one and both count."""
    ends = [
        (spki_hash(each.public_bytes(Encoding.DER)).hex(), each.not_valid_after_utc.timestamp())
        for each in x509.load_pem_x509_certificates(pem)
    ]
    fitting = [end_s for key, end_s in ends if key == tls_key_hash.lower()]
    return int(max(fitting, default=ends[0][1]))
