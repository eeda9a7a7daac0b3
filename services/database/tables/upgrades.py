"""The tables that record an upgrade: its confirmation, and the lock-out of earlier releases."""

from typing import Final

from sqlalchemy import Column, String, Table, Text

from tallystick.services.database.tables.ledger import Number
from tallystick.services.database.tables.user_data import STORE_METADATA

CONFIRMATIONS: Final = Table(
    "upgrade_confirmations",
    STORE_METADATA,
    Column("release", String(16), primary_key=True),
    Column("confirmed_ms", Number),
    info={"owner": "database"},
)
"""The releases that changed what this database's payment hub receives. A migration adds the row,
and `confirmed_ms` is NULL until the operator has confirmed that the hub is certified.
"""

REQUIRED_REVISIONS: Final = Table(
    "required_revisions",
    STORE_METADATA,
    Column("version_num", Text, primary_key=True),
    info={"owner": "database"},
)
"""Releases 0.4.0 to 0.6.0 refuse to start if this names a revision that they do not have."""
