"""Add search tokens to the gateway's stored messages. The gateway fills them in for old rows."""

import sqlalchemy as sa
from alembic import op

revision = "message_search"
down_revision = ("iso_legacy_orders", "passed1")


def upgrade() -> None:
    for table in ("iso_messages", "passed_messages"):
        for column in ("end_to_end_token", "reference_token"):
            op.add_column(table, sa.Column(column, sa.LargeBinary))
            op.create_index(f"{table}_{column}", table, [column])
