"""Widen `notes.owner` to 64 bits in PostgreSQL, for bank ids above 2³¹. SQLite needs no change."""

import sqlalchemy as sa
from alembic import op

revision = "2"
down_revision = "1"


def upgrade() -> None:
    if op.get_bind().dialect.name == "postgresql":
        op.alter_column("notes", "owner", type_=sa.BigInteger)
