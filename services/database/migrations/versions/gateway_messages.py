"""Add the tables for messages received by the ISO 20022 gateway, and for its responses."""

import sqlalchemy as sa
from alembic import op

revision = "iso"
down_revision = "3"

_NUMBER = sa.BigInteger().with_variant(sa.Integer, "sqlite")


def upgrade() -> None:
    op.create_table(
        "iso_messages",
        sa.Column("number", sa.Integer, primary_key=True),
        sa.Column("key", sa.LargeBinary, nullable=False, unique=True),
        sa.Column("file", _NUMBER, nullable=False),
        sa.Column("name", sa.String(24), nullable=False),
        sa.Column("state", sa.SmallInteger, nullable=False),
        sa.Column("people", sa.LargeBinary, nullable=False),
        sa.Column("sealed", sa.LargeBinary, nullable=False),
        sa.Column("signed", sa.LargeBinary),
        sa.Column("came_ms", _NUMBER, nullable=False),
        sa.Column("due_ms", _NUMBER),
    )
    _index("iso_messages_due", "iso_messages", "due_ms", "due_ms IS NOT NULL")
    _index("iso_messages_checked", "iso_messages", "file", "state = 0")
    op.create_table(
        "iso_answers",
        sa.Column("id", sa.String(35), primary_key=True),
        sa.Column("message", sa.Integer, nullable=False),
        sa.Column("status", sa.String(4), nullable=False),
        sa.Column("sealed", sa.LargeBinary, nullable=False),
        sa.Column("made_ms", _NUMBER, nullable=False),
        sa.Column("staged", sa.SmallInteger, nullable=False),
    )
    op.create_index("iso_answers_of", "iso_answers", ["message"])
    _index("iso_answers_staged", "iso_answers", "id", "staged = 1")


def _index(name: str, table: str, column: str, where: str) -> None:
    """Create a partial index."""
    condition = sa.text(where)
    op.create_index(name, table, [column], sqlite_where=condition, postgresql_where=condition)
