"""Index the existing generations' restrictions by reference."""

import re

import sqlalchemy as sa
from alembic import op

from tallystick.services.database.migrations.indexes import create_index

revision = "restriction_references"
down_revision = "stopped_payments"


def upgrade() -> None:
    for table in sa.inspect(op.get_bind()).get_table_names():
        if match := re.fullmatch(r"restrictions_([0-9]+)", table):
            name = f"restrictions_reference_end_{match[1]}"
            op.execute(f"DROP INDEX IF EXISTS {name}")  # a rebuild can precede the migration
            create_index(name, table, ["substr(reference, 25)", "kind", "position"])
