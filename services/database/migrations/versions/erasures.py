"""Add the table that logs erasures of personal data, and exclude webhook URLs from PostgreSQL's
planner statistics.
"""

import sqlalchemy as sa
from alembic import op

revision = "erasures"
down_revision = "4"


def upgrade() -> None:
    op.create_table("people_erased", sa.Column("person", sa.LargeBinary, primary_key=True))
    if op.get_bind().dialect.name == "postgresql":
        # Setting a column's type deletes the statistics collected so far.
        op.execute("ALTER TABLE webhooks ALTER url TYPE varchar(1024), ALTER url SET STATISTICS 0")
