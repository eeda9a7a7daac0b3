"""Add the result of the latest backup."""

import sqlalchemy as sa
from alembic import op

revision = "backup_status"
down_revision = "fraud_files"

_NUMBER = sa.BigInteger().with_variant(sa.Integer, "sqlite")


def upgrade() -> None:
    op.create_table(
        "backup_status",
        sa.Column("outcome", sa.String(16), primary_key=True),
        sa.Column("time_ms", _NUMBER, nullable=False),
    )
