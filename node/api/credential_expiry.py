"""Finds the expiry times of the certificates that a node uses."""

from collections.abc import Iterator

from tallystick.node.config import NodeConfig
from tallystick.server.http.expiry_monitor import iter_client_certificate_expiries
from tallystick.server.process.credential_expiry import CredentialKind, Expiry, read_expiry


def iter_node_expiries(config: NodeConfig) -> Iterator[Expiry]:
    """Yield the expiry times of the node's own certificate and those of its clients. Between peers,
    dates have no effect.
    """
    yield from read_expiry(CredentialKind.CERTIFICATE, config.name, config.tls_certificate)
    yield from iter_client_certificate_expiries(config.principals)
