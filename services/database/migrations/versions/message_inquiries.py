"""Add an operator's resolution of a gateway message, and the indexes for status requests."""

import sqlalchemy as sa
from alembic import op

revision = "message_inquiries"
down_revision = "urgent_messages"


def upgrade() -> None:
    for table in ("iso_messages", "passed_messages"):
        for column in ("instruction_token", "message_token"):
            op.add_column(table, sa.Column(column, sa.LargeBinary))
            op.create_index(f"{table}_{column}", table, [column])
    op.add_column("iso_messages", sa.Column("unproven_id", sa.LargeBinary))
    op.add_column("iso_messages", sa.Column("unproven_ms", sa.BigInteger))
    op.add_column("iso_messages", sa.Column("is_resolved_as_paid", sa.Boolean))
    _create_partial_index("iso_messages_unproven", "unproven_id", "unproven_id IS NOT NULL")
    is_open_request = "due_ms IS NOT NULL AND substr(name, 1, 8) = 'pacs.028'"
    _create_partial_index("iso_messages_requests", "due_ms", is_open_request)


def _create_partial_index(name: str, column: str, condition: str) -> None:
    where = sa.text(condition)
    op.create_index(name, "iso_messages", [column], sqlite_where=where, postgresql_where=where)
