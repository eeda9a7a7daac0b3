"""Add the fraud service's payment histories."""

import sqlalchemy as sa
from alembic import op

from tallystick.services.database.migrations.indexes import create_index

revision = "fraud_histories"
down_revision = "account_holders"

_NUMBER = sa.BigInteger().with_variant(sa.Integer, "sqlite")


def upgrade() -> None:
    op.create_table(
        "fraud_history_heads",
        sa.Column("number", _NUMBER, primary_key=True, autoincrement=False),
        sa.Column("owner", sa.String(128), nullable=False),
        sa.Column("state", sa.String(16), nullable=False),
        sa.Column("writer", sa.LargeBinary, nullable=False),
        sa.Column("written_ms", _NUMBER, nullable=False),
        sa.Column("feature_version", _NUMBER, nullable=False),
        sa.Column("position", _NUMBER, nullable=False),
        sa.Column("time_ms", _NUMBER, nullable=False),
        sa.Column("started_ms", _NUMBER, nullable=False),
        sa.Column("gap_ends", sa.LargeBinary, nullable=False),
        sa.Column("erasures", _NUMBER, nullable=False),
    )
    op.create_table(
        "fraud_histories",
        sa.Column("history", _NUMBER, primary_key=True, autoincrement=False),
        sa.Column("key", sa.LargeBinary, primary_key=True),
        sa.Column("last_ms", _NUMBER, nullable=False),
        sa.Column("activity", sa.LargeBinary),
    )
    op.create_table(
        "fraud_online_models",
        sa.Column("history", _NUMBER, primary_key=True, autoincrement=False),
        sa.Column("bank", _NUMBER, primary_key=True, autoincrement=False),
        sa.Column("trees", sa.LargeBinary),
        sa.Column("samples", sa.LargeBinary, nullable=False),
    )
    op.add_column("fraud_late_messages", sa.Column("repaired_history", _NUMBER))
    create_index("fraud_late_messages_time", "fraud_late_messages", ["time_ms"])
    if op.get_bind().dialect.name == "postgresql":  # Leave room for updates within a page.
        op.execute("ALTER TABLE fraud_histories SET (fillfactor = 80)")
