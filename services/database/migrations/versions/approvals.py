"""Add the table of transactions that await a second person's approval."""

import sqlalchemy as sa
from alembic import op

revision = "approvals"
down_revision = "sanctions_screening"

_NUMBER = sa.BigInteger().with_variant(sa.Integer, "sqlite")


def upgrade() -> None:
    op.create_table(
        "approvals",
        sa.Column("number", sa.Integer, primary_key=True),
        sa.Column("digest", sa.LargeBinary, nullable=False),
        sa.Column("bank", _NUMBER, nullable=False),
        sa.Column("account", sa.LargeBinary, nullable=False),
        sa.Column("id", sa.LargeBinary, nullable=False),
        sa.Column("open_until_ms", _NUMBER, nullable=False),
        sa.Column("people", sa.LargeBinary, nullable=False),
        sa.Column("sealed", sa.LargeBinary, nullable=False),
    )
    op.create_index("approvals_digest", "approvals", ["digest"], unique=True)
    op.create_index("approvals_bank", "approvals", ["bank", "number"])
    op.create_index("approvals_open", "approvals", ["bank", "open_until_ms"])
    op.create_index("approvals_payment", "approvals", ["account", "id"])
