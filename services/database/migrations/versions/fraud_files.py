"""Add the state that the instances of a fraud service share."""

import sqlalchemy as sa
from alembic import op

revision = "fraud_files"
down_revision = "stopped_payments"

_NUMBER = sa.BigInteger().with_variant(sa.Integer, "sqlite")


def upgrade() -> None:
    op.create_table(
        "fraud_files",
        sa.Column("name", sa.String(160), primary_key=True),
        sa.Column("content", sa.LargeBinary, nullable=False),
    )
    op.create_table(
        "fraud_in_flight",
        sa.Column("digest_end", _NUMBER, primary_key=True, autoincrement=False),
        sa.Column("digest", sa.LargeBinary, nullable=False),
        sa.Column("time_ms", _NUMBER, nullable=False),
        sa.Column("payment", sa.LargeBinary, nullable=False),
    )
