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


def revert_stopped_columns(connection):
    """Give a migrated store's table of stopped payments the columns of release 0.6.0."""
    connection.exec_driver_sql("DROP INDEX screening_stopped_phase")
    for name in "last_phase", "revision", "sent_blocks", "released_ms", "return_message":
        connection.exec_driver_sql(f"ALTER TABLE screening_stopped DROP COLUMN {name}")
    for definition in (
        "state VARCHAR(16)",
        "is_waived BOOLEAN",
        "lacks_order BOOLEAN",
        "approved_action VARCHAR(16)",
        "first_approver VARCHAR(160)",
    ):
        connection.exec_driver_sql(f"ALTER TABLE screening_stopped ADD COLUMN {definition}")
