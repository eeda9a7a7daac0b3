"""Add the trace contexts of sampled payments."""

import sqlalchemy as sa
from alembic import op

revision = "payment_traces"
down_revision = "customer_payments"

_NUMBER = sa.BigInteger().with_variant(sa.Integer, "sqlite")


def upgrade() -> None:
    op.create_table(
        "payment_traces",
        sa.Column("id", sa.LargeBinary, primary_key=True),
        sa.Column("sender", _NUMBER, primary_key=True),
        sa.Column("traceparent", sa.String(55), nullable=False),
        sa.Column("added_ms", _NUMBER, nullable=False),
    )
    op.create_index("payment_traces_added", "payment_traces", ["added_ms"])
