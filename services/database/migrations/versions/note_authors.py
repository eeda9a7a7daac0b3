"""Find notes by their author."""

import sqlalchemy as sa
from alembic import op

from tallystick.services.database.migrations.indexes import create_index

revision = "note_authors"
down_revision = "approval_batches"


def upgrade() -> None:
    op.add_column("notes", sa.Column("written_by", sa.String(160)))
    create_index("notes_written_by", "notes", ["written_by"])
