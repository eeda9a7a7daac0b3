"""Add the instant payments that other banks have offered."""

import sqlalchemy as sa
from alembic import op

revision = "instant_offers"
down_revision = "restores"

_NUMBER = sa.BigInteger().with_variant(sa.Integer, "sqlite")
_IS_OPEN = sa.text("ended_ms IS NULL")


def upgrade() -> None:
    op.create_table(
        "instant_offers",
        sa.Column("key", sa.LargeBinary, primary_key=True),
        sa.Column("uetr", sa.String(36), nullable=False),
        sa.Column("deadline_ms", _NUMBER, nullable=False),
        sa.Column("answered_ms", _NUMBER),
        sa.Column("refusal", sa.String(4)),
        sa.Column("status", sa.String(4)),
        sa.Column("ended_ms", _NUMBER),
        sa.Column("indexed_height", _NUMBER, nullable=False),
    )
    op.create_index(
        "instant_offers_open",
        "instant_offers",
        ["deadline_ms"],
        sqlite_where=_IS_OPEN,
        postgresql_where=_IS_OPEN,
    )
