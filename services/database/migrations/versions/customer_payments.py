"""Add the customer of each payment of the ISO 20022 gateway."""

import sqlalchemy as sa
from alembic import op

revision = "customer_payments"
down_revision = "3"

_NUMBER = sa.BigInteger().with_variant(sa.Integer, "sqlite")


def upgrade() -> None:
    op.create_table(
        "customer_payments",
        sa.Column("id", sa.LargeBinary, primary_key=True),
        sa.Column("payer", sa.LargeBinary, primary_key=True),
        sa.Column("bank", _NUMBER, nullable=False),
        sa.Column("sender", _NUMBER),
        sa.Column("asset", sa.String(12), nullable=False),
        sa.Column("amount_minor", _NUMBER, nullable=False),
        sa.Column("time_ms", _NUMBER, nullable=False),
        sa.Column("person", sa.LargeBinary),
        sa.Column("account", sa.LargeBinary),
        sa.Column("customer_type", sa.String(16)),
        sa.Column("counterparty", sa.LargeBinary),
        sa.Column("sealed", sa.LargeBinary),
        sa.Column("limit_action", sa.String(8)),
        sa.Column("limit_reason", sa.Text),
    )
    op.create_index("customer_payments_person", "customer_payments", ["person", "time_ms"])
    op.create_index("customer_payments_account", "customer_payments", ["account", "time_ms"])
