"""Add the tables for messages exchanged between two banks' gateways, and for gateway
descriptors.
"""

import sqlalchemy as sa
from alembic import op

revision = "passed1"
down_revision = "3"


def upgrade() -> None:
    number = sa.BigInteger().with_variant(sa.Integer, "sqlite")
    op.create_table(
        "passed_messages",
        sa.Column("key", sa.LargeBinary, primary_key=True),
        sa.Column("root", sa.LargeBinary, nullable=False),
        sa.Column("people", sa.LargeBinary, nullable=False),
        sa.Column("sealed", sa.LargeBinary, nullable=False),
        sa.Column("word", sa.LargeBinary, nullable=False),
        sa.Column("until_ms", number),
        sa.Column("state", sa.SmallInteger, nullable=False),
    )
    is_open = sa.text("until_ms IS NOT NULL")
    for name, columns in (("open", ["key", "root"]), ("until", ["until_ms"])):
        op.create_index(
            f"passed_messages_{name}",
            "passed_messages",
            columns,
            sqlite_where=is_open,
            postgresql_where=is_open,
        )
    op.create_table(
        "hub_cards",
        sa.Column("bank", number, primary_key=True, autoincrement=False),
        sa.Column("made_ms", number, nullable=False),
        sa.Column("card", sa.LargeBinary, nullable=False),
        sa.Column("url", sa.String(200), nullable=False),
    )
