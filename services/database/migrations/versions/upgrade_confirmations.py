"""Lock out releases 0.4.0 to 0.6.0, and require a confirmation if a gateway has used the database.

It also builds the indexes that an interrupted migration of release 0.6.0 left to be built.
"""

import sqlalchemy as sa
from alembic import op

from tallystick.services.database.upgrade_confirmation import has_gateway_history

revision = "upgrade_confirmations"
down_revision = (
    "author_indexes",
    "crowded_accounts",
    "note_authors",
    "signed_directory",
    "token_statistics",
)

_NUMBER = sa.BigInteger().with_variant(sa.Integer, "sqlite")


def upgrade() -> None:
    connection = op.get_bind()
    confirmations = op.create_table(
        "upgrade_confirmations",
        sa.Column("release", sa.String(16), primary_key=True),
        sa.Column("confirmed_ms", _NUMBER),
    )
    if has_gateway_history(connection):
        op.bulk_insert(confirmations, [{"release": "0.7"}])
    op.execute("DROP TABLE IF EXISTS required_revisions")
    op.create_table("required_revisions", sa.Column("version_num", sa.Text, primary_key=True))
    op.execute("INSERT INTO required_revisions VALUES ('upgrade_confirmations')")
    if sa.inspect(connection).has_table("pending_indexes"):
        _build_pending_indexes(connection)


def _build_pending_indexes(connection: sa.Connection) -> None:
    """Run the recorded statements, each `CREATE INDEX CONCURRENTLY name ON table (…)`."""
    tables = sa.inspect(connection).get_table_names()
    pending = connection.exec_driver_sql("SELECT name, statement FROM pending_indexes").all()
    for name, statement in pending:
        if statement.partition(" ON ")[2].split()[0] in tables:  # a rebuild drops tables
            connection.exec_driver_sql(f"DROP INDEX IF EXISTS {name}")
            connection.exec_driver_sql(statement.replace(" CONCURRENTLY", "", 1))
    op.drop_table("pending_indexes")
