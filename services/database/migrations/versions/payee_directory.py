"""Add the tables of the payee directory."""

import sqlalchemy as sa
from alembic import op

revision = "payees"
down_revision = "3"

_NUMBER = sa.BigInteger().with_variant(sa.Integer, "sqlite")


def upgrade() -> None:
    op.create_table(
        "payees",
        sa.Column("id", sa.LargeBinary, primary_key=True),
        sa.Column("owner", _NUMBER, nullable=False),
        sa.Column("person", sa.LargeBinary, nullable=False),
        sa.Column("sealed", sa.LargeBinary, nullable=False),
        sa.Column("author", sa.String(160), nullable=False),
        sa.Column("added_ms", _NUMBER, nullable=False),
        sa.Column("ended_by", sa.String(160)),
        sa.Column("ended_ms", _NUMBER),
    )
    op.create_index("payees_of", "payees", ["owner", "id"])
    op.create_table(
        "payee_marks",
        sa.Column("token", sa.LargeBinary, primary_key=True),
        sa.Column("payee", sa.LargeBinary, primary_key=True),
    )
    op.create_index("payee_marks_of", "payee_marks", ["payee"])
