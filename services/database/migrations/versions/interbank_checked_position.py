"""Add the ledger position up to which the ISO 20022 gateway has searched for lost messages."""

import sqlalchemy as sa
from alembic import op

revision = "passed_position"
down_revision = "3"

_NUMBER = sa.BigInteger().with_variant(sa.Integer, "sqlite")


def upgrade() -> None:
    op.create_table(
        "passed_position", sa.Column("position", _NUMBER, primary_key=True, autoincrement=False)
    )
