"""Add which of a bank's customers hold each account."""

import sqlalchemy as sa
from alembic import op

revision = "account_holders"
down_revision = ("customer_pages", "payees")

_NUMBER = sa.BigInteger().with_variant(sa.Integer, "sqlite")


def upgrade() -> None:
    op.add_column("payees", sa.Column("holder", sa.LargeBinary))
    op.create_table(
        "holdings",
        sa.Column("entry", sa.LargeBinary, primary_key=True),
        sa.Column("account", sa.LargeBinary, primary_key=True),
        sa.Column("bank", _NUMBER, nullable=False),
        sa.Column("customer", sa.LargeBinary, nullable=False),
        sa.Column("from_ms", _NUMBER),
        sa.Column("until_ms", _NUMBER),
        sa.Column("added_ms", _NUMBER, nullable=False),
        sa.Column("withdrawn_ms", _NUMBER),
    )
    op.create_index("holdings_account", "holdings", ["account"])
    op.create_index("holdings_customer", "holdings", ["customer"])
