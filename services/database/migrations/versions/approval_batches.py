"""Add batches of approvals, and the events of approvals that webhooks deliver."""

import sqlalchemy as sa
from alembic import op

revision = "approval_batches"
down_revision = ("hit_consequences", "webhook_events")

_NUMBER = sa.BigInteger().with_variant(sa.Integer, "sqlite")


def upgrade() -> None:
    op.add_column("approvals", sa.Column("batch", sa.LargeBinary))
    op.add_column("approvals", sa.Column("expires_ms", _NUMBER))
    op.execute("UPDATE approvals SET expires_ms = open_until_ms WHERE open_until_ms > 0")
    op.create_index("approvals_batch", "approvals", ["batch", "number"])
    op.create_index("approvals_expiry", "approvals", ["expires_ms"])
    op.add_column(
        "webhooks", sa.Column("approval_event", _NUMBER, nullable=False, server_default="0")
    )
    op.create_table(
        "approval_events",
        sa.Column("number", _NUMBER, primary_key=True, autoincrement=False),
        sa.Column("digest", sa.LargeBinary, nullable=False),
        sa.Column("type", sa.String(16), nullable=False),
        sa.Column("missing", sa.SmallInteger, nullable=False),
        sa.Column("time_ms", _NUMBER, nullable=False),
    )
