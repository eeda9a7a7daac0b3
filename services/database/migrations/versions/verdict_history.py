"""Add the table of fraud dispositions that a later one replaced."""

import sqlalchemy as sa
from alembic import op

revision = "verdict_history"
down_revision = "fraud"

_NUMBER = sa.BigInteger().with_variant(sa.Integer, "sqlite")


def upgrade() -> None:
    op.create_table(
        "fraud_verdict_history",
        sa.Column("number", _NUMBER, primary_key=True, autoincrement=True),
        sa.Column("position", _NUMBER, nullable=False),
        sa.Column("house", _NUMBER, nullable=False),
        sa.Column("is_fraud", sa.Boolean, nullable=False),
        sa.Column("author", sa.String(160), nullable=False),
        sa.Column("said_ms", _NUMBER, nullable=False),
    )
    op.create_index(
        "fraud_verdict_history_of", "fraud_verdict_history", ["position", "house", "number"]
    )
