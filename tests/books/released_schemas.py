"""Creates the store's schema as an earlier release left it."""

from alembic import command
from alembic.config import Config

from tallystick.services.database.migration_runner import MIGRATIONS

PREVIOUS_HEADS = (
    "author_indexes",
    "crowded_accounts",
    "note_authors",
    "signed_directory",
    "token_statistics",
)
"""The newest revisions of release 0.6.0."""


def create_schema(connection, heads):
    config = Config()
    config.set_main_option("script_location", str(MIGRATIONS))
    config.attributes |= {"connection": connection, "vault": None}
    for revision in heads:
        command.upgrade(config, revision)
