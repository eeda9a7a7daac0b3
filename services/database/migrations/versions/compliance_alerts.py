"""Add the table of compliance alerts."""

import sqlalchemy as sa
from alembic import op

revision = "compliance_alerts"
down_revision = "verdict_history"

_NUMBER = sa.BigInteger().with_variant(sa.Integer, "sqlite")


def upgrade() -> None:
    op.create_table(
        "compliance_alerts",
        sa.Column("number", _NUMBER, primary_key=True, autoincrement=True),
        sa.Column("key", sa.LargeBinary, nullable=False),
        sa.Column("bank", _NUMBER, nullable=False),
        sa.Column("source", sa.String(16), nullable=False),
        sa.Column("title", sa.String(160), nullable=False),
        sa.Column("account", sa.LargeBinary),
        sa.Column("side", sa.String(8)),
        sa.Column("position", _NUMBER),
        sa.Column("digest", sa.LargeBinary),
        sa.Column("raised_ms", _NUMBER, nullable=False),
        sa.Column("person", sa.LargeBinary),
        sa.Column("details", sa.LargeBinary, nullable=False),
        sa.Column("case_number", _NUMBER),
        sqlite_autoincrement=True,
    )
    op.create_index("compliance_alerts_key", "compliance_alerts", ["key"], unique=True)
    for name, columns in (
        ("case", ["case_number", "number"]),
        ("bank", ["bank", "raised_ms"]),
        ("account", ["account"]),
        ("person", ["person"]),
        ("source", ["source", "position"]),
    ):
        op.create_index(f"compliance_alerts_{name}", "compliance_alerts", columns)
