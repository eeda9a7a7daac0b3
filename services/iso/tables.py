"""The hub's tables, in the bank's own store. A change here is a migration in `services/books/store/migrations/versions`."""

from enum import IntEnum
from typing import Final

from sqlalchemy import Column, Index, Integer, LargeBinary, SmallInteger, String, Table

from tallystick.services.personal_data.tables import NUMBER, STORE


class State(IntEnum):
    """How far a message is. Numbers are for ever."""

    CHECKED = 0
    """It lies here, and its file may still prove bad."""
    RELEASED = 1
    """The whole file is good: it will be answered."""
    SIGNED = 2
    """A payment's signed bytes lie here: it may have settled."""
    ENDED = 3
    """Its final answer is made."""


MESSAGES: Final = Table(
    "iso_messages",
    STORE,
    Column("number", Integer, primary_key=True),
    Column("key", LargeBinary, nullable=False, unique=True),
    Column("file", NUMBER, nullable=False),
    Column("name", String(24), nullable=False),
    Column("state", SmallInteger, nullable=False),
    Column("people", LargeBinary, nullable=False),
    Column("sealed", LargeBinary, nullable=False),
    Column("signed", LargeBinary),
    Column("came_ms", NUMBER, nullable=False),
    Column("due_ms", NUMBER),
)
"""Messages that came, in their order. `key`: see `ids.key_of`. `people`: the ids of all whom it concerns, 16 bytes each. `signed`: the payment's
bytes as they were first sent. `due_ms`: when the hub looks at it next; NULL while nobody has to."""
_OPEN: Final = MESSAGES.c.due_ms.is_not(None)
Index("iso_messages_due", MESSAGES.c.due_ms, sqlite_where=_OPEN, postgresql_where=_OPEN)
_CHECKED: Final = MESSAGES.c.state == int(State.CHECKED)
Index("iso_messages_checked", MESSAGES.c.file, sqlite_where=_CHECKED, postgresql_where=_CHECKED)

ANSWERS: Final = Table(
    "iso_answers",
    STORE,
    Column("id", String(35), primary_key=True),
    Column("message", Integer, nullable=False),
    Column("status", String(4), nullable=False),
    Column("sealed", LargeBinary, nullable=False),
    Column("made_ms", NUMBER, nullable=False),
    Column("staged", SmallInteger, nullable=False),
)
"""What was answered. `id`: what the answer calls itself, and its file. `sealed`: its bytes, for the same people as the message's. `staged`: 1 until its
file stands where others look."""
Index("iso_answers_of", ANSWERS.c.message)
_STAGED: Final = ANSWERS.c.staged == 1
Index("iso_answers_staged", ANSWERS.c.id, sqlite_where=_STAGED, postgresql_where=_STAGED)

GATEWAY: Final = Table(
    "iso_gateway",
    STORE,
    Column("number", Integer, primary_key=True, autoincrement=False),
    Column("bank", NUMBER, nullable=False),
    Column("account", LargeBinary, nullable=False),
    Column("holder", LargeBinary, nullable=False),
    Column("renewed_ms", NUMBER, nullable=False),
)
"""One row: the gateway that this store belongs to, and its lease (see `store_ownership`)."""
