"""Vacuum the screening requests and the existing generations' pending payments as queues."""

import re

import sqlalchemy as sa
from alembic import op

from tallystick.services.sql.vacuum import vacuum_as_queue

revision = "pending_vacuum"
down_revision = "attestation_digests"


def upgrade() -> None:
    for table in sa.inspect(op.get_bind()).get_table_names():
        if re.fullmatch(r"screening_requests|(waits|parties)_[0-9]+", table):
            vacuum_as_queue(op.get_bind(), table)
