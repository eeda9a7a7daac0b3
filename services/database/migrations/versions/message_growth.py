"""Prepare the gateway's tables for years of messages: 64-bit numbers, frequent vacuuming, and the
index with which reports expire.
"""

from alembic import op

from tallystick.services.database.migrations.indexes import create_index
from tallystick.services.database.wide_numbers import widen_small_tables
from tallystick.services.sql.vacuum import vacuum_as_queue

revision = "message_growth"
down_revision = ("peer_refusals", "instant_offers")


def upgrade() -> None:
    widen_small_tables(op.get_bind())
    create_index("iso_answers_reports", "iso_answers", ["made_ms"], "status = 'RPRT'")
    for table in ("iso_messages", "passed_messages", "instant_offers"):
        vacuum_as_queue(op.get_bind(), table)
