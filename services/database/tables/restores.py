"""The tables that record restores."""

from typing import Final

from sqlalchemy import Column, String, Table

from tallystick.services.database.tables.ledger import Number
from tallystick.services.database.tables.user_data import STORE_METADATA

RESTORES: Final = Table(
    "restores",
    STORE_METADATA,
    Column("restored_ms", Number, primary_key=True, autoincrement=False),
    info={"owner": "compliance"},
)
"""Each time at which decisions were reopened."""
IDENTITY: Final = Table(
    "server_identity",
    STORE_METADATA,
    Column("identity", String(40), primary_key=True),
    info={"owner": "compliance"},
)
"""The PostgreSQL database and timeline that the fraud service last ran on; see `witness`."""
