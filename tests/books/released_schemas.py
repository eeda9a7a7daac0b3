"""Creates the store's schema as an earlier release left it."""

import os

from alembic import command
from alembic.config import Config
from sqlalchemy import insert

from tallystick.services.database.migration_runner import MIGRATIONS
from tallystick.services.database.tables.gateway import ANSWERS, MESSAGES

PREVIOUS_HEADS = (
    "author_indexes",
    "crowded_accounts",
    "note_authors",
    "signed_directory",
    "token_statistics",
)
"""The newest revisions of release 0.6.0."""
HEADS_OF_0_5 = (
    "approval_batches",
    "customer_pages",
    "instant_offers",
    "payees",
    "signed_screening",
    "urgent_messages",
)
"""The newest revisions of release 0.5.0."""


def create_schema(connection, heads):
    config = Config()
    config.set_main_option("script_location", str(MIGRATIONS))
    config.attributes |= {"connection": connection, "vault": None}
    for revision in heads:
        command.upgrade(config, revision)


def add_answered_message(connection):
    message = {
        "file": 1,
        "name": "pacs.008",
        "state": 3,
        "came_ms": 1,
        "people": b"",
        "sealed": b"",
    }
    statement = insert(MESSAGES).values(key=os.urandom(32), **message)
    number = connection.scalar(statement.returning(MESSAGES.c.number))
    answer = {"status": "ACSC", "sealed": b"", "made_ms": 1, "staged": 0}
    connection.execute(insert(ANSWERS).values(id=str(number), message=number, **answer))
    return number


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
