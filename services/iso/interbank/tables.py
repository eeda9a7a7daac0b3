"""The tables of what two hubs share, in the bank's own store. A change here is a migration in `services/books/store/migrations/versions`."""

from typing import Final

from sqlalchemy import Column, Index, LargeBinary, SmallInteger, String, Table

from tallystick.services.personal_data.tables import NUMBER, STORE

PASSED: Final = Table(
    "passed_messages",
    STORE,
    Column("key", LargeBinary, primary_key=True),
    Column("root", LargeBinary, nullable=False),
    Column("people", LargeBinary, nullable=False),
    Column("sealed", LargeBinary, nullable=False),
    Column("word", LargeBinary, nullable=False),
    Column("until_ms", NUMBER),
    Column("state", SmallInteger, nullable=False),
)
"""Messages that our hub has given to others' or got from them. `key`: see `store.Key`. `root`: what the payment names on the ledger. `people`: the
ids of all whom it concerns, 16 bytes each. `word`: the receiver's, that it keeps the message. `until_ms`: the payment settles by then or never; NULL
once nothing is waited for. `state`: see `store.State`."""
_OPEN: Final = PASSED.c.until_ms.is_not(None)
Index("passed_messages_open", PASSED.c.key, PASSED.c.root, sqlite_where=_OPEN, postgresql_where=_OPEN)  # fmt: skip
Index("passed_messages_until", PASSED.c.until_ms, sqlite_where=_OPEN, postgresql_where=_OPEN)

HUB_CARDS: Final = Table(
    "hub_cards",
    STORE,
    Column("bank", NUMBER, primary_key=True, autoincrement=False),
    Column("made_ms", NUMBER, nullable=False),
    Column("card", LargeBinary, nullable=False),
    Column("url", String(200), nullable=False),
)
"""The newest card of each other bank's hub. `url`: the address that somebody of our bank has agreed to; empty if nobody has."""
