"""Add the gateway's outbox, and the ledger position of its notifications."""

import sqlalchemy as sa
from alembic import op

revision = "iso_outbox"
down_revision = "transaction_search"

_NUMBER = sa.BigInteger().with_variant(sa.Integer, "sqlite")


def upgrade() -> None:
    op.create_table(
        "iso_outbox",
        sa.Column("number", _NUMBER, primary_key=True),
        sa.Column("id", sa.String(100), nullable=False, unique=True),
        sa.Column("kind", sa.String(8), nullable=False),
        sa.Column("source", sa.LargeBinary, nullable=False),
        sa.Column("sealed", sa.LargeBinary),
        sa.Column("added_ms", _NUMBER, nullable=False),
        sa.Column("due_ms", _NUMBER, nullable=False),
        sa.Column("staged_in", sa.String(32)),
    )
    op.create_index("iso_outbox_kind", "iso_outbox", ["kind", "number"])
    op.create_table(
        "iso_notified",
        sa.Column("number", sa.Integer, primary_key=True, autoincrement=False),
        sa.Column("first_position", _NUMBER, nullable=False),
        sa.Column("position", _NUMBER, nullable=False),
    )
