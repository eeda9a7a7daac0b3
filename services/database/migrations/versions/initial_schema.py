"""Create the initial tables for references, notes and webhooks."""

import sqlalchemy as sa
from alembic import op

revision = "1"
down_revision = None

_NUMBER = sa.BigInteger().with_variant(sa.Integer, "sqlite")


def upgrade() -> None:
    op.create_table(
        "references",
        sa.Column("account", sa.LargeBinary, primary_key=True),
        sa.Column("id", sa.LargeBinary, primary_key=True),
        sa.Column("text", sa.String(140), nullable=False),
        sa.Column("folded", sa.String(280), nullable=False),
        sa.Column("noted_ms", _NUMBER, nullable=False),
    )
    op.create_index("references_folded", "references", ["folded"])
    op.create_table(
        "notes",
        sa.Column("number", sa.Integer, primary_key=True),
        sa.Column("owner", sa.Integer),
        sa.Column("account", sa.LargeBinary, nullable=False),
        sa.Column("id", sa.LargeBinary),
        sa.Column("text", sa.String(2_000), nullable=False),
        sa.Column("author", sa.String(160), nullable=False),
        sa.Column("written_ms", _NUMBER, nullable=False),
    )
    op.create_index("notes_about", "notes", ["account", "id"])
    op.create_table(
        "webhooks",
        sa.Column("number", sa.Integer, primary_key=True),
        sa.Column("url", sa.String(1_024), nullable=False),
        sa.Column("secret", sa.String(128), nullable=False),
        sa.Column("secret_before", sa.String(128)),
        sa.Column("viewer", sa.String(8_192), nullable=False),
        sa.Column("account", sa.LargeBinary),
        sa.Column("state", sa.String(8), nullable=False),
        sa.Column("position", _NUMBER, nullable=False),
        sa.Column("made_ms", _NUMBER, nullable=False),
        sa.Column("held_ms", _NUMBER, nullable=False),
    )
    op.create_table(
        "deliveries",
        sa.Column("webhook", sa.Integer, primary_key=True, autoincrement=False),
        sa.Column("position", _NUMBER, primary_key=True, autoincrement=False),
        sa.Column("side", sa.SmallInteger, primary_key=True, autoincrement=False),
        sa.Column("attempts", sa.SmallInteger, nullable=False),
        sa.Column("next_ms", _NUMBER),
        sa.Column("why", sa.String(256), nullable=False),
    )
    op.create_index("deliveries_next", "deliveries", ["next_ms"])
