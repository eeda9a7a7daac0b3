"""Add the table that records which ISO 20022 gateway owns this database. The first gateway to start
registers itself there.
"""

import sqlalchemy as sa
from alembic import op

revision = "iso_gateway"
down_revision = "iso"

_NUMBER = sa.BigInteger().with_variant(sa.Integer, "sqlite")


def upgrade() -> None:
    op.create_table(
        "iso_gateway",
        sa.Column("number", sa.Integer, primary_key=True, autoincrement=False),
        sa.Column("bank", _NUMBER, nullable=False),
        sa.Column("account", sa.LargeBinary, nullable=False),
        sa.Column("holder", sa.LargeBinary, nullable=False),
        sa.Column("renewed_ms", _NUMBER, nullable=False),
    )
