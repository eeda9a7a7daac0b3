"""Add the times at which a received message was screened, and delivered to the payment hub."""

import sqlalchemy as sa
from alembic import op

revision = "delivery_time"
down_revision = "message_search"

_NUMBER = sa.BigInteger().with_variant(sa.Integer, "sqlite")


def upgrade() -> None:
    for column in ("screened_ms", "delivered_ms"):
        op.add_column("passed_messages", sa.Column(column, _NUMBER))
