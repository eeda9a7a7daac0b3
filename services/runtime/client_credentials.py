"""Sets up client authentication for the books service and the gateway, as a node does."""

from pathlib import Path

from prometheus_client import CollectorRegistry

from tallystick.common.clock import unix_ms
from tallystick.server.http.credential_store import CredentialStore
from tallystick.services.runtime.books_config import BooksConfig


def load_credentials(
    config: BooksConfig, config_path: Path, chain: int, registry: CollectorRegistry
) -> CredentialStore:
    """Load the authentication files named in the configuration at `config_path`.

    `chain` is the audience that tokens must have. Raises `OperationalError` naming any file that
    cannot be used.
    """
    return CredentialStore(
        config.jwks,
        config.principals,
        audience=str(chain),
        now_ms=unix_ms,
        registry=registry,
        issuers=config.issuers,
        writable_folder=config_path.parent,
    )
