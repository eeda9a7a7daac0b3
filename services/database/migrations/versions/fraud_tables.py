"""Add the tables for fraud alerts, dispositions and the fraud service's state."""

import sqlalchemy as sa
from alembic import op

revision = "fraud"
down_revision = "3"

_NUMBER = sa.BigInteger().with_variant(sa.Integer, "sqlite")


def upgrade() -> None:
    op.create_table(
        "fraud_notices",
        sa.Column("position", _NUMBER, primary_key=True, autoincrement=False),
        sa.Column("bank", _NUMBER, nullable=False),
        sa.Column("score", sa.SmallInteger, nullable=False),
        sa.Column("is_high", sa.Boolean, nullable=False),
        sa.Column("model", sa.LargeBinary, nullable=False),
        sa.Column("reasons", sa.LargeBinary, nullable=False),
    )
    op.create_index("fraud_notices_of", "fraud_notices", ["bank", "is_high", "position"])
    op.create_index("fraud_notices_high", "fraud_notices", ["is_high", "position"])
    op.create_table(
        "fraud_verdicts",
        sa.Column("position", _NUMBER, primary_key=True, autoincrement=False),
        sa.Column("house", _NUMBER, primary_key=True, autoincrement=False),
        sa.Column("is_fraud", sa.Boolean, nullable=False),
        sa.Column("author", sa.String(160), nullable=False),
        sa.Column("said_ms", _NUMBER, nullable=False),
    )
    op.create_index("fraud_verdicts_said", "fraud_verdicts", ["house", "said_ms"])
    op.create_table(
        "fraud_stretches",
        sa.Column("after", _NUMBER, primary_key=True, autoincrement=False),
        sa.Column("until", _NUMBER, nullable=False),
        sa.Column("model", sa.LargeBinary, nullable=False),
        sa.Column("payments", _NUMBER, nullable=False),
        sa.Column("digest", sa.LargeBinary, nullable=False),
    )
    op.create_table(
        "fraud_health",
        sa.Column("number", sa.SmallInteger, primary_key=True, autoincrement=False),
        sa.Column("told_ms", _NUMBER, nullable=False),
        sa.Column("health", sa.LargeBinary, nullable=False),
    )
