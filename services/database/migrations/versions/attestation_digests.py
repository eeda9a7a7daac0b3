"""Index the existing generations' attestations by the payment that they concern."""

import re

import sqlalchemy as sa
from alembic import op

from tallystick.services.database.migrations.indexes import create_index

revision = "attestation_digests"
down_revision = "pooled_restrictions"


def upgrade() -> None:
    for table in sa.inspect(op.get_bind()).get_table_names():
        if match := re.fullmatch(r"attestations_([0-9]+)", table):
            name = f"attestations_digest_{match[1]}"
            op.execute(f"DROP INDEX IF EXISTS {name}")  # a rebuild can precede the migration
            create_index(name, table, ["digest_end"])
