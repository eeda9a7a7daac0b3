"""Add the freeze and the first approval of a hit, banks' settings, and room for seizure plans."""

import sqlalchemy as sa
from alembic import op

revision = "hit_consequences"
down_revision = "approvals"

_NUMBER = sa.BigInteger().with_variant(sa.Integer, "sqlite")


def upgrade() -> None:
    op.add_column("screening_hits", sa.Column("freeze_state", sa.String(16)))
    op.add_column("screening_hits", sa.Column("first_approver", sa.String(160)))
    op.create_table(
        "screening_settings",
        sa.Column("bank", _NUMBER, primary_key=True, autoincrement=False),
        sa.Column("dual_clearing", sa.Boolean, nullable=False),
    )
    with op.batch_alter_table("compliance_case_events") as events:
        events.alter_column("value", type_=sa.Text, existing_nullable=False)
