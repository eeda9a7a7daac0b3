"""Add the accounts from which the gateway has paid before."""

import sqlalchemy as sa
from alembic import op

revision = "iso_former_accounts"
down_revision = "iso_outbox"


def upgrade() -> None:
    op.create_table(
        "iso_former_accounts",
        sa.Column("account", sa.LargeBinary, primary_key=True),
        sa.Column("marker", sa.LargeBinary),
    )
