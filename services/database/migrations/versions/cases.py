"""Add the tables of compliance cases, their history and the access log."""

import sqlalchemy as sa
from alembic import op

revision = "cases"
down_revision = "compliance_alerts"

_NUMBER = sa.BigInteger().with_variant(sa.Integer, "sqlite")


def _key(name: str) -> sa.Column[int]:
    return sa.Column(name, _NUMBER, primary_key=True, autoincrement=False)


def upgrade() -> None:
    op.create_table(
        "compliance_heads",
        _key("institution"),
        sa.Column("cases", _NUMBER, nullable=False),
        sa.Column("entries", _NUMBER, nullable=False),
        sa.Column("hash", sa.LargeBinary, nullable=False),
        sa.Column("model_position", _NUMBER, nullable=False),
    )
    op.create_table(
        "compliance_cases",
        _key("bank"),
        _key("number"),
        sa.Column("account", sa.LargeBinary),
        sa.Column("person", sa.LargeBinary, nullable=False),
        sa.Column("opened_ms", _NUMBER, nullable=False),
        sa.Column("version", _NUMBER, nullable=False),
        sa.Column("owner", sa.String(160)),
        sa.Column("deadline_ms", _NUMBER, nullable=False),
        sa.Column("outcome", sa.String(16)),
        sa.Column("closed_ms", _NUMBER),
    )
    op.create_index(
        "compliance_cases_due", "compliance_cases", ["bank", "closed_ms", "deadline_ms"]
    )
    op.create_index("compliance_cases_account", "compliance_cases", ["account"])
    op.create_index("compliance_cases_person", "compliance_cases", ["person"])
    op.create_table(
        "compliance_case_events",
        _key("bank"),
        _key("case_number"),
        _key("number"),
        sa.Column("kind", sa.String(16), nullable=False),
        sa.Column("time_ms", _NUMBER, nullable=False),
        sa.Column("author", sa.String(160)),
        sa.Column("value", sa.String(160), nullable=False),
        sa.Column("alert", sa.String(16), nullable=False),
        sa.Column("sealed", sa.LargeBinary),
    )
    op.create_index(
        "compliance_case_events_time", "compliance_case_events", ["bank", "kind", "time_ms"]
    )
    op.create_table(
        "access_log",
        _key("institution"),
        _key("number"),
        sa.Column("time_ms", _NUMBER, nullable=False),
        sa.Column("author", sa.String(160), nullable=False),
        sa.Column("action", sa.String(16), nullable=False),
        sa.Column("subject", sa.String(200), nullable=False),
        sa.Column("digest", sa.LargeBinary, nullable=False),
        sa.Column("hash", sa.LargeBinary, nullable=False),
    )
    op.create_index("access_log_author", "access_log", ["author"])
