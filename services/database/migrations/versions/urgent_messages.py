"""Mark the gateway's instant payments, so that any instance finds them despite a backlog."""

import sqlalchemy as sa
from alembic import op

revision = "urgent_messages"
down_revision = "iso_former_accounts"


def upgrade() -> None:
    name, where = "iso_messages_urgent", sa.text("due_ms IS NOT NULL AND is_urgent IS NOT NULL")
    op.add_column("iso_messages", sa.Column("is_urgent", sa.Boolean))
    op.create_index(name, "iso_messages", ["due_ms"], sqlite_where=where, postgresql_where=where)
