"""Add a search token for the `TxId` of stored messages. The gateway fills it in for old rows."""

import sqlalchemy as sa
from alembic import op

revision = "transaction_search"
down_revision = "delivery_time"


def upgrade() -> None:
    for table in ("iso_messages", "passed_messages"):
        op.add_column(table, sa.Column("transaction_token", sa.LargeBinary))
        op.create_index(f"{table}_transaction_token", table, ["transaction_token"])
