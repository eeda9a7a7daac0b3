"""Add what spares the gateway and the fraud service a visit to every held payment."""

import sqlalchemy as sa
from alembic import op

from tallystick.services.database.migrations.indexes import create_index

revision = "crowded_accounts"
down_revision = "waiting_capacity"


def upgrade() -> None:
    op.add_column("iso_allowances", sa.Column("in_flight", sa.Text))
    create_index(
        "screening_hits_uncleared",
        "screening_hits",
        ["account"],
        "state || '' <> 'cleared' AND length(account) = 20",
    )
