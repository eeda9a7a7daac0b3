"""Notes of banks whose number is above 2³¹, which PostgreSQL's usual integers do not hold. SQLite's do."""

import sqlalchemy as sa
from alembic import op

revision = "2"
down_revision = "1"


def upgrade() -> None:
    if op.get_bind().dialect.name == "postgresql":
        op.alter_column("notes", "owner", type_=sa.BigInteger)
