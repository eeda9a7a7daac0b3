"""Add the tables of sanctions screening."""

import sqlalchemy as sa
from alembic import op

revision = "sanctions_screening"
down_revision = "cases"

_NUMBER = sa.BigInteger().with_variant(sa.Integer, "sqlite")


def upgrade() -> None:
    _create_list_tables()
    _create_hit_tables()
    op.create_table(
        "screening_requests",
        sa.Column("key", sa.LargeBinary, primary_key=True),
        sa.Column("bank", _NUMBER, nullable=False),
        sa.Column("account", sa.LargeBinary, nullable=False),
        sa.Column("position", _NUMBER),
        sa.Column("people", sa.LargeBinary, nullable=False),
        sa.Column("sealed", sa.LargeBinary, nullable=False),
        sa.Column("is_screened", sa.Boolean, nullable=False),
        sa.Column("until_ms", _NUMBER, nullable=False),
    )
    op.create_index("screening_requests_due", "screening_requests", ["is_screened", "until_ms"])


def _create_list_tables() -> None:
    op.create_table(
        "screening_lists",
        sa.Column("bank", _NUMBER, primary_key=True, autoincrement=False),
        sa.Column("name", sa.String(40), primary_key=True),
        sa.Column("version", _NUMBER, primary_key=True, autoincrement=False),
        sa.Column("digest", sa.LargeBinary, nullable=False),
        sa.Column("entries", _NUMBER, nullable=False),
        sa.Column("names", _NUMBER, nullable=False),
        sa.Column("published", sa.String(10), nullable=False),
        sa.Column("imported_ms", _NUMBER, nullable=False),
        sa.Column("checked_ms", _NUMBER, nullable=False),
        sa.Column("ended_ms", _NUMBER),
        sa.Column("content", sa.LargeBinary),
    )
    op.create_table(
        "screening_progress",
        sa.Column("bank", _NUMBER, primary_key=True, autoincrement=False),
        sa.Column("reported_ms", _NUMBER, nullable=False),
        sa.Column("lists", sa.LargeBinary, nullable=False),
        sa.Column("screened", _NUMBER, nullable=False),
        sa.Column("completed_ms", _NUMBER),
    )


def _create_hit_tables() -> None:
    op.create_table(
        "screening_hits",
        sa.Column("id", sa.LargeBinary, primary_key=True),
        sa.Column("bank", _NUMBER, nullable=False),
        sa.Column("person", sa.LargeBinary, nullable=False),
        sa.Column("account", sa.LargeBinary),
        sa.Column("state", sa.String(16), nullable=False),
        sa.Column("found_ms", _NUMBER, nullable=False),
        sa.Column("decided_ms", _NUMBER),
        sa.Column("sealed", sa.LargeBinary, nullable=False),
    )
    op.create_index("screening_hits_person", "screening_hits", ["person"])
    op.create_index("screening_hits_account", "screening_hits", ["bank", "account"])
    op.create_table(
        "screening_blocked",
        sa.Column("hit", sa.LargeBinary, primary_key=True),
        sa.Column("digest", sa.LargeBinary, primary_key=True),
        sa.Column("payer", sa.LargeBinary, nullable=False),
        sa.Column("payment", sa.LargeBinary, nullable=False),
        sa.Column("asset", sa.String(12), nullable=False),
        sa.Column("amount_minor", _NUMBER, nullable=False),
        sa.Column("attested_ms", _NUMBER, nullable=False),
    )
    op.create_index("screening_blocked_digest", "screening_blocked", ["digest"])
