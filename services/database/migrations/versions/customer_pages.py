"""Add what pages, cases and fraud scores need to tell the customers of a payment hub apart."""

import sqlalchemy as sa
from alembic import op

revision = "customer_pages"
down_revision = "payment_traces"
depends_on = "compliance_alerts"

_NUMBER = sa.BigInteger().with_variant(sa.Integer, "sqlite")


def upgrade() -> None:
    op.add_column("compliance_alerts", sa.Column("customer", sa.LargeBinary))
    op.create_index("compliance_alerts_customer", "compliance_alerts", ["customer"])
    op.add_column("customer_payments", sa.Column("is_counted", sa.Boolean))
    op.add_column("fraud_stretches", sa.Column("by_customer", sa.Boolean))
    op.create_table(
        "fraud_score_checksums",
        sa.Column("after", _NUMBER, primary_key=True, autoincrement=False),
        sa.Column("checksums", sa.LargeBinary, nullable=False),
    )
    op.create_table(
        "fraud_late_messages",
        sa.Column("position", _NUMBER, primary_key=True, autoincrement=False),
        sa.Column("id", sa.LargeBinary, nullable=False),
        sa.Column("payer", sa.LargeBinary, nullable=False),
        sa.Column("time_ms", _NUMBER, nullable=False),
        sa.Column("is_monitored", sa.Boolean),
    )
    op.create_table(
        "customer_limits",
        sa.Column("person", sa.LargeBinary, primary_key=True),
        sa.Column("asset", sa.Text, primary_key=True),
        sa.Column("per_payment", _NUMBER),
        sa.Column("per_day", _NUMBER),
        sa.Column("action", sa.String(8), nullable=False),
    )
