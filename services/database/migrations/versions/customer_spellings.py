"""Record with each gateway payment the other spellings of its customer's account."""

import sqlalchemy as sa
from alembic import op

revision = "customer_spellings"
down_revision = "order_tokens"


def upgrade() -> None:
    op.add_column("customer_payments", sa.Column("spellings", sa.LargeBinary))
