"""Add the history of restores, and the banks whose credits need no message."""

import sqlalchemy as sa
from alembic import op

revision = "restores"
down_revision = "passed_position"

_NUMBER = sa.BigInteger().with_variant(sa.Integer, "sqlite")


def upgrade() -> None:
    op.create_table(
        "restores", sa.Column("restored_ms", _NUMBER, primary_key=True, autoincrement=False)
    )
    op.create_table("server_identity", sa.Column("identity", sa.String(40), primary_key=True))
    op.add_column("passed_position", sa.Column("exempt_banks", sa.Text))
    op.add_column("passed_position", sa.Column("grace_ms", _NUMBER))
