"""Tell PostgreSQL that nearly every search token of the directory has one entry.

All customers share the token of their bank's settlement account. From a sample, the planner then
expects dozens of entries for every other token, and scans the directory for a batch of payments.
"""

from alembic import op

from tallystick.services.database.online_migration import is_large_table

revision = "token_statistics"
down_revision = "pending_vacuum"
depends_on = "payees"


def upgrade() -> None:
    if op.get_bind().dialect.name == "postgresql":
        op.execute("ALTER TABLE payee_marks ALTER token SET (n_distinct = -0.5)")
    if is_large_table(op.get_bind(), "payee_marks"):
        op.execute("ANALYZE payee_marks (token)")  # it reads only a sample
