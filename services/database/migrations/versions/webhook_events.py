"""Add the kinds of events that a webhook receives. Existing webhooks get only payments."""

import sqlalchemy as sa
from alembic import op

revision = "webhook_events"
down_revision = "erasures"


def upgrade() -> None:
    events = sa.Column("events", sa.String(128), nullable=False, server_default="payment")
    op.add_column("webhooks", events)
