"""Index the existing generations' restrictions for an account with 100,000 blocked amounts."""

import re

import sqlalchemy as sa
from alembic import op

from tallystick.services.database.migrations.indexes import create_index

revision = "pooled_restrictions"
down_revision = "restriction_references"

_INDEXES = {
    "key": (["subject", "reference", "ended"], ""),
    "stops": (["bank", "ended", "position"], "flags NOT IN (0, 16)"),
}


def upgrade() -> None:
    for table in sa.inspect(op.get_bind()).get_table_names():
        if match := re.fullmatch(r"restrictions_([0-9]+)", table):
            for suffix, (columns, condition) in _INDEXES.items():
                name = f"restrictions_{suffix}_{match[1]}"
                op.execute(f"DROP INDEX IF EXISTS {name}")  # a rebuild can precede the migration
                create_index(name, table, columns, condition)
