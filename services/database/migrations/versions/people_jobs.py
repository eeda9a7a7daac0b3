"""Add the state of the jobs on personal data, and find payments by their counterparty."""

import sqlalchemy as sa
from alembic import op

from tallystick.services.database.migrations.indexes import create_index

revision = "people_jobs"
down_revision = "account_holders"


def upgrade() -> None:
    op.create_table(
        "people_jobs",
        sa.Column("name", sa.String(32), primary_key=True),
        sa.Column("value", sa.LargeBinary, nullable=False),
    )
    op.create_table(
        "people_unused",
        sa.Column("person", sa.LargeBinary, primary_key=True),
        sa.Column("since_ms", sa.BigInteger().with_variant(sa.Integer, "sqlite"), nullable=False),
    )
    columns = ["counterparty", "time_ms"]
    create_index("customer_payments_counterparty", "customer_payments", columns)
