"""Find notes by their author."""

import sqlalchemy as sa
from alembic import op

from tallystick.services.database.online_migration import create_index_online

revision = "note_authors"
down_revision = "approval_batches"


def upgrade() -> None:
    op.add_column("notes", sa.Column("written_by", sa.String(160)))
    create_index_online("notes_written_by", "notes", ["written_by"])
