"""The tables of the payments and limits of the customers behind a bank's ISO 20022 gateway."""

from typing import Final

from sqlalchemy import Boolean, Column, Index, LargeBinary, String, Table, Text

from tallystick.services.database.tables.ledger import Number
from tallystick.services.database.tables.user_data import STORE_METADATA

CUSTOMER_PAYMENTS: Final = Table(
    "customer_payments",
    STORE_METADATA,
    Column("id", LargeBinary, primary_key=True),
    Column("payer", LargeBinary, primary_key=True),
    Column("bank", Number, nullable=False),
    Column("sender", Number),
    Column("asset", String(12), nullable=False),
    Column("amount_minor", Number, nullable=False),
    Column("time_ms", Number, nullable=False),
    Column("person", LargeBinary),
    Column("account", LargeBinary),
    Column("customer_type", String(16)),
    Column("counterparty", LargeBinary),
    Column("sealed", LargeBinary),
    Column("limit_action", String(8)),
    Column("limit_reason", Text),
    Column("is_counted", Boolean),
    Column("spellings", LargeBinary),
    info={"owner": "database"},
)
"""One row per payment, with the fields of `CustomerPayment`."""
Index("customer_payments_person", CUSTOMER_PAYMENTS.c.person, CUSTOMER_PAYMENTS.c.time_ms)
Index("customer_payments_account", CUSTOMER_PAYMENTS.c.account, CUSTOMER_PAYMENTS.c.time_ms)
Index("customer_payments_counterparty", *CUSTOMER_PAYMENTS.c["counterparty", "time_ms"])

CUSTOMER_LIMITS: Final = Table(
    "customer_limits",
    STORE_METADATA,
    Column("person", LargeBinary, primary_key=True),
    Column("asset", Text, primary_key=True),
    Column("per_payment", Number),
    Column("per_day", Number),
    Column("action", String(8), nullable=False),
    info={"owner": "database"},
)
"""A copy of the gateway's limits, for display. `person` is empty for a default."""
