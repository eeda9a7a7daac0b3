"""Record which bank has refused a gateway message, and with which code."""

import sqlalchemy as sa
from alembic import op

revision = "peer_refusals"
down_revision = "message_inquiries"


def upgrade() -> None:
    op.add_column("iso_messages", sa.Column("refused_by", sa.String))
    op.add_column("iso_messages", sa.Column("refusal_code", sa.String))
