"""Who may speak to a server of the books, as its configuration says: the same people as at a node."""

import time
from pathlib import Path

from prometheus_client import CollectorRegistry

from tallystick.server.http.credential_store import Credentials
from tallystick.services.books.config import BooksConfig


def credentials_of(
    config: BooksConfig, source: Path, chain: int, registry: CollectorRegistry
) -> Credentials:
    """Read the files that `source`, the configuration's file, names. `OperationalError` says which cannot be used. `chain`: whom tokens are for."""
    return Credentials(
        config.jwks,
        config.principals,
        str(chain),
        now_ms,
        registry,
        config.issuers,
        source.parent,
    )


def now_ms() -> int:
    return time.time_ns() // 1_000_000
