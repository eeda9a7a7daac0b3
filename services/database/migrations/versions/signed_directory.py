"""Add the participant directory that is in force."""

import sqlalchemy as sa
from alembic import op

revision = "signed_directory"
down_revision = "message_growth"


def upgrade() -> None:
    op.create_table(
        "signed_directory",
        sa.Column("id", sa.SmallInteger, primary_key=True, autoincrement=False),
        sa.Column("owners", sa.LargeBinary, nullable=False),
        sa.Column("content", sa.LargeBinary, nullable=False),
    )
