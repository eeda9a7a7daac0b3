"""Add the tables that link each record to the people it concerns, and that tie this database to the
database of its encryption keys.
"""

import sqlalchemy as sa
from alembic import op

revision = "3"
down_revision = "2"


def upgrade() -> None:
    op.create_table("people_keys_of", sa.Column("name", sa.LargeBinary, primary_key=True))
    op.create_table(
        "people_links",
        sa.Column("person", sa.LargeBinary, primary_key=True),
        sa.Column("kind", sa.String(32), primary_key=True),
        sa.Column("record", sa.LargeBinary, primary_key=True),
    )
    op.create_index("people_links_record", "people_links", ["kind", "record"])
