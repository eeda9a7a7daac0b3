"""Index the existing generations' restrictions by reference. Plain payments never write to them."""

import re

import sqlalchemy as sa
from alembic import op

revision = "restriction_references"
down_revision = "stopped_payments"


def upgrade() -> None:
    for table in sa.inspect(op.get_bind()).get_table_names():
        if match := re.fullmatch(r"restrictions_([0-9]+)", table):
            op.execute(
                f"CREATE INDEX IF NOT EXISTS restrictions_reference_end_{match[1]} "
                f"ON {table} (substr(reference, 25), kind, position)"
            )
