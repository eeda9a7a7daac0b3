"""Add the log of signed screening decisions, the proposals for it, and manual credits."""

import sqlalchemy as sa
from alembic import op

revision = "signed_screening"
down_revision = "backup_status"

_NUMBER = sa.BigInteger().with_variant(sa.Integer, "sqlite")


def upgrade() -> None:
    op.create_table(
        "screening_log",
        sa.Column("bank", _NUMBER, primary_key=True, autoincrement=False),
        sa.Column("number", _NUMBER, primary_key=True, autoincrement=False),
        sa.Column("hash", sa.String(64), nullable=False),
        sa.Column("content", sa.LargeBinary, nullable=False),
    )
    op.create_table(
        "screening_proposals",
        sa.Column("bank", _NUMBER, primary_key=True, autoincrement=False),
        sa.Column("subject", sa.String(80), primary_key=True),
        sa.Column("content", sa.LargeBinary, nullable=False),
    )
    op.add_column("screening_stopped", sa.Column("is_manual", sa.Boolean))
    op.add_column("screening_stopped", sa.Column("lacks_order", sa.Boolean))
