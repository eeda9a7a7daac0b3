"""Add what keeps the cost of screening independent of the number of decided hits."""

import sqlalchemy as sa
from alembic import op

from tallystick.services.database.migrations.indexes import create_index

revision = "hit_volume"
down_revision = "signed_screening"

_NUMBER = sa.BigInteger().with_variant(sa.Integer, "sqlite")


def upgrade() -> None:
    op.add_column("screening_hits", sa.Column("stops_debtor", sa.Boolean))
    op.add_column("screening_hits", sa.Column("is_dormant", sa.Boolean))
    op.add_column("screening_hits", sa.Column("closing_due_ms", _NUMBER))
    op.create_table(
        "screening_scans",
        sa.Column("bank", _NUMBER, primary_key=True, autoincrement=False),
        sa.Column("content", sa.LargeBinary, nullable=False),
    )
    create_index("screening_hits_state", "screening_hits", ["state", "is_dormant"])
    create_index("screening_hits_freeze", "screening_hits", ["freeze_state"])
    create_index("screening_hits_closing", "screening_hits", ["closing_due_ms"])
    create_index("compliance_alerts_bank_case", "compliance_alerts", ["case_number", "bank"])
