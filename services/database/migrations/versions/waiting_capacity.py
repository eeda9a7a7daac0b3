"""Add what the gateway and the alerts need near the ledger's caps."""

import sqlalchemy as sa
from alembic import op

from tallystick.services.database.migrations.indexes import create_index

revision = "waiting_capacity"
down_revision = "fraud_histories"
depends_on = "stopped_payments"


def upgrade() -> None:
    op.create_table(
        "iso_allowances",
        sa.Column("account", sa.LargeBinary, primary_key=True),
        sa.Column("payments", sa.Integer, nullable=False),
        sa.Column("counted_ms", sa.BigInteger, nullable=False),
    )
    create_index("screening_stopped_state", "screening_stopped", ["state"])
