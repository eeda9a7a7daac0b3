"""Add an operator's resolution of a gateway message, and the indexes for status requests."""

import sqlalchemy as sa
from alembic import op

from tallystick.services.database.migrations.indexes import create_index

revision = "message_inquiries"
down_revision = "urgent_messages"


def upgrade() -> None:
    for table in ("iso_messages", "passed_messages"):
        for column in ("instruction_token", "message_token"):
            op.add_column(table, sa.Column(column, sa.LargeBinary))
            create_index(f"{table}_{column}", table, [column])
    op.add_column("iso_messages", sa.Column("unproven_id", sa.LargeBinary))
    op.add_column("iso_messages", sa.Column("unproven_ms", sa.BigInteger))
    op.add_column("iso_messages", sa.Column("is_resolved_as_paid", sa.Boolean))
    is_unproven = "unproven_id IS NOT NULL"
    create_index("iso_messages_unproven", "iso_messages", ["unproven_id"], is_unproven)
    is_open_request = "due_ms IS NOT NULL AND substr(name, 1, 8) = 'pacs.028'"
    create_index("iso_messages_requests", "iso_messages", ["due_ms"], is_open_request)
