"""Sets up client authentication for the books service, which accepts the same clients as a node."""

from pathlib import Path

from prometheus_client import CollectorRegistry

from tallystick.common.clock import unix_ms
from tallystick.server.http.credential_store import CredentialStore
from tallystick.services.books.config import BooksConfig


def load_credentials(
    config: BooksConfig, source: Path, chain: int, registry: CollectorRegistry
) -> CredentialStore:
    """Load the authentication files named in the configuration at `source`.

    `chain` is the audience that tokens must have. Raises `OperationalError` naming any file that
    cannot be used.
    """
    return CredentialStore(
        config.jwks,
        config.principals,
        str(chain),
        unix_ms,
        registry,
        config.issuers,
        source.parent,
    )
