"""The tables of what people have added. A change here is a migration in `migrations/versions`, and a test holds the two equal.

Payments are named by account and id, as their payer signed them, so every row survives a rebuild of the tables beside it.
"""

from typing import Final

from sqlalchemy import Column, Index, Integer, LargeBinary, SmallInteger, String, Table

from tallystick.services.books.tables import Number
from tallystick.services.personal_data.tables import STORE

TEXT_MAX: Final = 140
"""Characters of a reference: what a payment message of ISO 20022 has room for."""
NOTE_MAX: Final = 2_000

KEPT: Final = STORE
"""With the tables of `services/personal_data`: one store, one row of migrations."""

REFERENCES: Final = Table(
    "references",
    KEPT,
    Column("account", LargeBinary, primary_key=True),
    Column("id", LargeBinary, primary_key=True),
    Column("people", LargeBinary, nullable=False),
    Column("sealed", LargeBinary, nullable=False),
    Column("token", LargeBinary, nullable=False),
    Column("noted_ms", Number, nullable=False),
)
"""What the payer's bank calls a payment. `people`: whose keys have sealed the text. `token`: by which a search finds it."""
Index("references_token", REFERENCES.c.token)

NOTES: Final = Table(
    "notes",
    KEPT,
    Column("number", Integer, primary_key=True),
    Column("owner", Number),
    Column("account", LargeBinary, nullable=False),
    Column("id", LargeBinary),
    Column("people", LargeBinary, nullable=False),
    Column("sealed", LargeBinary, nullable=False),
    Column("written_ms", Number, nullable=False),
)
"""What somebody has written beside an account or a payment, and who. `owner`: the bank that reads it; NULL: the supervisor."""
Index("notes_about", NOTES.c.account, NOTES.c.id)

WEBHOOKS: Final = Table(
    "webhooks",
    KEPT,
    Column("number", Integer, primary_key=True),
    Column("url", String(1_024), nullable=False),
    Column("people", LargeBinary, nullable=False),
    Column("sealed", LargeBinary, nullable=False),
    Column("maker", LargeBinary, nullable=False),
    Column("account", LargeBinary),
    Column("state", String(8), nullable=False),
    Column("position", Number, nullable=False),
    Column("made_ms", Number, nullable=False),
    Column("held_ms", Number, nullable=False),
)
"""Who is told of payments by HTTP. `sealed`: whoever made it, so that he is told what he may see, and the secrets that sign. `maker`: by which
his own are found. `account`: one account's payments, or NULL: all of the viewer's. `position`: up to where events have been queued.
`held_ms`: until when one server cares for it, so that of several servers one sends."""

DELIVERIES: Final = Table(
    "deliveries",
    KEPT,
    Column("webhook", Integer, primary_key=True, autoincrement=False),
    Column("position", Number, primary_key=True, autoincrement=False),
    Column("side", SmallInteger, primary_key=True, autoincrement=False),
    Column("attempts", SmallInteger, nullable=False),
    Column("next_ms", Number),
    Column("why", String(256), nullable=False),
)
"""Events that have not arrived yet. `next_ms` NULL: given up, until somebody sends it again."""
Index("deliveries_next", DELIVERIES.c.next_ms)
