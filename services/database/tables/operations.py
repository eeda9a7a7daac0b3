"""The tables with which operators monitor backups and trace payments."""

from typing import Final

from sqlalchemy import Column, Index, LargeBinary, String, Table

from tallystick.services.database.tables.ledger import Number
from tallystick.services.database.tables.user_data import STORE_METADATA

BACKUP_STATUS: Final = Table(
    "backup_status",
    STORE_METADATA,
    Column("outcome", String(16), primary_key=True),
    Column("time_ms", Number, nullable=False),
    info={"owner": "database"},
)
"""The time of the last successful backup, and of any failure since."""

PAYMENT_TRACES: Final = Table(
    "payment_traces",
    STORE_METADATA,
    Column("id", LargeBinary, primary_key=True),
    Column("sender", Number, primary_key=True),
    Column("traceparent", String(55), nullable=False),
    Column("added_ms", Number, nullable=False),
    Index("payment_traces_added", "added_ms"),
    info={"owner": "database"},
)
"""`sender` is the bank that sent the message. An intermediary pays on under the same id, and must
not pass that bank's trace to a third.
"""
