"""Lists the books service's expiring credentials: its TLS certificate, its token for reading
blocks, and node and client certificates.
"""

from collections.abc import Iterator

from tallystick.server.http.expiry_monitor import expiring_clients
from tallystick.server.process.credential_expiry import CredentialKind, Expiry, expiry_of
from tallystick.services.books.config import BooksConfig


def expiring_of_books(config: BooksConfig) -> Iterator[Expiry]:
    """Yield the expiry of each credential in the books service's configuration."""
    yield from expiry_of(CredentialKind.CERTIFICATE, config.name, config.tls_certificate)
    yield from expiry_of(CredentialKind.TOKEN, config.name, config.token)
    yield from expiring_clients(config.principals)
