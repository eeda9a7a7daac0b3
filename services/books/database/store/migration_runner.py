"""Runs the Alembic migrations that bring the store's tables up to this release's schema."""

from pathlib import Path
from typing import Final

from alembic import command
from alembic.config import Config
from alembic.util import CommandError
from sqlalchemy import Connection

from tallystick.network.wire.errors import OperationalError
from tallystick.services.personal_data.vault import Vault

VERSION_TABLE: Final = "kept_version"
"""The table in which Alembic records the applied revisions."""


def migrate(connection: Connection, vault: Vault | None = None) -> None:
    """Apply all pending migrations atomically, in the caller's transaction.

    `vault` encrypts data that earlier releases stored in plaintext, and is not needed for a new
    database. Raises `OperationalError` if the tables are from a newer release.
    """
    config = Config()
    config.set_main_option("script_location", str(Path(__file__).with_name("migrations")))
    config.attributes |= {"connection": connection, "vault": vault}
    try:
        command.upgrade(config, "heads")
    except CommandError as error:
        if "locate revision" not in str(error):
            raise
        raise OperationalError(
            "the books database was written by a newer release; run that release, or restore "
            "an earlier backup"
        ) from None
