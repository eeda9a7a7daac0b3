"""Add a table that lists the customer payment orders (pain.001) stored by earlier releases, so that
the ISO 20022 gateway can index them when it starts.
"""

import sqlalchemy as sa
from alembic import op

revision = "iso_legacy_orders"
down_revision = "iso_gateway"


def upgrade() -> None:
    op.create_table(
        "iso_legacy_orders",
        sa.Column("key", sa.LargeBinary, primary_key=True),
        sa.Column("file_key", sa.LargeBinary),
        sa.Column("position", sa.Integer),
    )
    # State 0 marks a file that was never accepted.
    op.execute(
        'INSERT INTO iso_legacy_orders ("key") SELECT "key" FROM iso_messages'
        " WHERE name = 'pain.001.001.09' AND state <> 0"
    )
    op.create_index("iso_legacy_orders_file", "iso_legacy_orders", ["file_key", "position"])
