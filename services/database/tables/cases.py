"""Tables for compliance cases, their history and the access log.

The history and the access log are append-only. A row of `CASES` only summarizes its history, so
that the list can be filtered. Users are stored as pseudonyms (`personal_data.authors`).
"""

from typing import Final

from sqlalchemy import Column, Index, LargeBinary, String, Table, Text

from tallystick.services.database.tables.ledger import Number
from tallystick.services.database.tables.user_data import STORE_METADATA

OPERATOR: Final = -2
"""The institution of the service's operator, and of users who act for no bank or supervisor."""
SUBJECT_MAX: Final = 200
"""Maximum length of the subject of an access log entry, in characters."""

HEADS: Final = Table(
    "compliance_heads",
    STORE_METADATA,
    Column("institution", Number, primary_key=True, autoincrement=False),
    Column("cases", Number, nullable=False),
    Column("entries", Number, nullable=False),
    Column("hash", LargeBinary, nullable=False),
    Column("model_position", Number, nullable=False),
    info={"owner": "database"},
)
"""Each institution's last case number, and the length and last hash of its access log.

A writer locks this row, which serializes the institution's changes. In the row of `OPERATOR`,
`model_position` is the ledger position up to which the model's alerts have been copied.
"""

CASES: Final = Table(
    "compliance_cases",
    STORE_METADATA,
    Column("bank", Number, primary_key=True, autoincrement=False),
    Column("number", Number, primary_key=True, autoincrement=False),
    Column("account", LargeBinary),
    Column("person", LargeBinary, nullable=False),
    Column("opened_ms", Number, nullable=False),
    Column("version", Number, nullable=False),
    Column("owner", String(160)),
    Column("deadline_ms", Number, nullable=False),
    Column("outcome", String(16)),
    Column("closed_ms", Number),
    info={"owner": "compliance"},
)
"""The current state of each case. Each bank numbers its own cases, from 1.

`account` is the account with which the case began. The key of `person` encrypts the case's text.
`version` is the number of its last event. `outcome` and `closed_ms` are NULL while it is open.
"""
Index("compliance_cases_due", CASES.c.bank, CASES.c.closed_ms, CASES.c.deadline_ms)
Index("compliance_cases_account", CASES.c.account)
Index("compliance_cases_person", CASES.c.person)

CASE_EVENTS: Final = Table(
    "compliance_case_events",
    STORE_METADATA,
    Column("bank", Number, primary_key=True, autoincrement=False),
    Column("case_number", Number, primary_key=True, autoincrement=False),
    Column("number", Number, primary_key=True, autoincrement=False),
    Column("kind", String(16), nullable=False),
    Column("time_ms", Number, nullable=False),
    Column("author", String(160)),
    Column("value", Text, nullable=False),
    Column("alert", String(16), nullable=False),
    Column("sealed", LargeBinary),
    info={"owner": "compliance"},
)
"""The history of each case.

`author` is NULL for an event that the service caused. `value` is the new owner, deadline or
outcome. `alert` is the id of the alert concerned, or empty. `sealed` is the encrypted text.
"""
Index("compliance_case_events_time", CASE_EVENTS.c.bank, CASE_EVENTS.c.kind, CASE_EVENTS.c.time_ms)

ACCESS_LOG: Final = Table(
    "access_log",
    STORE_METADATA,
    Column("institution", Number, primary_key=True, autoincrement=False),
    Column("number", Number, primary_key=True, autoincrement=False),
    Column("time_ms", Number, nullable=False),
    Column("author", String(160), nullable=False),
    Column("action", String(16), nullable=False),
    Column("subject", String(SUBJECT_MAX), nullable=False),
    Column("digest", LargeBinary, nullable=False),
    Column("hash", LargeBinary, nullable=False),
    info={"owner": "database"},
)
"""One hash chain per institution. `digest` commits to a case event or an export, or is empty."""
Index("access_log_author", ACCESS_LOG.c.author)
