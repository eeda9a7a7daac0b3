"""Brings the tables of what people have added to the form that this release knows."""

from pathlib import Path
from typing import Final

from alembic import command
from alembic.config import Config
from alembic.util import CommandError
from sqlalchemy import Connection

from tallystick.network.wire.errors import OperationalError
from tallystick.services.personal_data.vault import Vault

VERSIONS: Final = "kept_version"
"""The table that says which migrations have run."""


def migrate(connection: Connection, vault: Vault | None = None) -> None:
    """Run what is missing, in the caller's transaction: all of it or nothing. `OperationalError` for a newer release's tables. `vault`: seals what
    earlier releases have kept in plain texts; not needed for a new database."""
    config = Config()
    config.set_main_option("script_location", str(Path(__file__).with_name("migrations")))
    config.attributes |= {"connection": connection, "vault": vault}
    try:
        command.upgrade(config, "heads")
    except CommandError as error:
        if "locate revision" not in str(error):
            raise
        raise OperationalError(
            "the books' database is of a newer release: start that one, or restore a copy from before"
        ) from None
