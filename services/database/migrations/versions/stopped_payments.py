"""Add the payments that hits have stopped, and the screening of incoming payments."""

import sqlalchemy as sa
from alembic import op

revision = "stopped_payments"
down_revision = "hit_consequences"

_NUMBER = sa.BigInteger().with_variant(sa.Integer, "sqlite")


def upgrade() -> None:
    op.create_table(
        "screening_stopped",
        sa.Column("digest", sa.LargeBinary, primary_key=True),
        sa.Column("bank", _NUMBER, nullable=False),
        sa.Column("account", sa.LargeBinary, nullable=False),
        sa.Column("payer", sa.LargeBinary, nullable=False),
        sa.Column("payment", sa.LargeBinary, nullable=False),
        sa.Column("asset", sa.String(12), nullable=False),
        sa.Column("amount_minor", _NUMBER, nullable=False),
        sa.Column("stopped_ms", _NUMBER, nullable=False),
        sa.Column("state", sa.String(16), nullable=False),
        sa.Column("due_ms", _NUMBER),
        sa.Column("sent_until_ms", _NUMBER, nullable=False),
        sa.Column("refusal", sa.String(64), nullable=False),
        sa.Column("is_waived", sa.Boolean, nullable=False),
        sa.Column("approved_action", sa.String(16)),
        sa.Column("first_approver", sa.String(160)),
    )
    op.create_index("screening_stopped_due", "screening_stopped", ["due_ms"])
    op.create_index("screening_stopped_payment", "screening_stopped", ["payment"])
    op.create_index("screening_blocked_payment", "screening_blocked", ["payment"])
    op.add_column("screening_hits", sa.Column("freeze_refusal", sa.String(64)))
    op.add_column("screening_hits", sa.Column("freeze_until_ms", _NUMBER))
    op.add_column("screening_progress", sa.Column("is_in_force", sa.Boolean))
    op.add_column("screening_settings", sa.Column("holds_back_hits", sa.Boolean))
    op.add_column("screening_requests", sa.Column("commitment", sa.LargeBinary))
    op.add_column("screening_requests", sa.Column("lists", sa.LargeBinary))
    op.add_column("screening_requests", sa.Column("is_clear", sa.Boolean))
    op.create_index("screening_requests_commitment", "screening_requests", ["commitment"])
    op.create_index("screening_requests_clear", "screening_requests", ["is_clear", "position"])
