"""Add the tokens by which the gateway finds identical customer orders in different files.

The gateway writes those of the stored orders, starting from the newest message.
"""

import sqlalchemy as sa
from alembic import op

revision = "order_tokens"
down_revision = "stop_facts"

_NUMBER = sa.BigInteger().with_variant(sa.Integer, "sqlite")


def upgrade() -> None:
    op.create_table(
        "iso_order_tokens",
        sa.Column("message", _NUMBER, primary_key=True, autoincrement=False),
        sa.Column("token", sa.LargeBinary, nullable=False),
        sa.Column("file_key", sa.LargeBinary, nullable=False),
        sa.Column("position", sa.Integer, nullable=False),
        sa.Column("has_claim", sa.Boolean, nullable=False),
    )
    op.create_index("iso_order_tokens_token", "iso_order_tokens", ["token"])
    op.create_table(
        "iso_order_backfill",
        sa.Column("next_message", _NUMBER, primary_key=True, autoincrement=False),
        sa.Column("newest_ms", _NUMBER, nullable=False),
    )
    op.execute(
        "INSERT INTO iso_order_backfill"
        " SELECT number, came_ms FROM iso_messages ORDER BY number DESC LIMIT 1"
    )
