"""The table of compliance alerts, which come from the fraud model, monitoring rules and sanctions
screening.

An alert belongs to one bank and is never changed. It names accounts by id and payments by ledger
position or digest, so the rows survive a rebuild.
"""

from typing import Final

from sqlalchemy import Column, Index, LargeBinary, String, Table

from tallystick.services.database.tables.ledger import Number
from tallystick.services.database.tables.user_data import STORE_METADATA

TITLE_MAX: Final = 160
"""Maximum length of an alert's title, in characters."""

ALERTS: Final = Table(
    "compliance_alerts",
    STORE_METADATA,
    Column("number", Number, primary_key=True, autoincrement=True),
    Column("key", LargeBinary, nullable=False),
    Column("bank", Number, nullable=False),
    Column("source", String(16), nullable=False),
    Column("title", String(TITLE_MAX), nullable=False),
    Column("account", LargeBinary),
    Column("side", String(8)),
    Column("position", Number),
    Column("digest", LargeBinary),
    Column("raised_ms", Number, nullable=False),
    Column("person", LargeBinary),
    Column("details", LargeBinary, nullable=False),
    Column("case_number", Number),
    Column("customer", LargeBinary),
    sqlite_autoincrement=True,
    info={"owner": "compliance"},
)
"""One row per alert.

`key` is the hash of the bank, the source and the source's idempotency key. `details` is an
`AlertDetails` as JSON, encrypted with the key of `person` if that is set. `case_number` is NULL
until the alert is filed in a case. Filing also sets `customer` to the payment hub's customer in the
alert's payment, or to empty bytes.
"""
Index("compliance_alerts_key", ALERTS.c.key, unique=True)
Index("compliance_alerts_case", ALERTS.c.case_number, ALERTS.c.number)
Index("compliance_alerts_bank", ALERTS.c.bank, ALERTS.c.raised_ms)
Index("compliance_alerts_account", ALERTS.c.account)
Index("compliance_alerts_person", ALERTS.c.person)
Index("compliance_alerts_source", ALERTS.c.source, ALERTS.c.position)
Index("compliance_alerts_customer", ALERTS.c.customer)
Index("compliance_alerts_bank_case", ALERTS.c.case_number, ALERTS.c.bank)
