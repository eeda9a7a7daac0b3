"""The tables in which the fraud service (`services.fraud`) tells the books what it has seen, and in which people say whether it was right.

Payments are named by their position on the ledger, so every row survives a rebuild. No row holds a name or a text of a customer.
"""

from typing import Final

from msgspec import Struct
from sqlalchemy import Boolean, Column, Index, LargeBinary, SmallInteger, String, Table

from tallystick.services.books.store.tables import KEPT
from tallystick.services.books.tables import Number

SUPERVISOR: Final = -1
"""The `house` of a verdict that is no bank's."""


class Reason(Struct, frozen=True, array_like=True):
    """Why a payment looks odd, in words."""

    text: str
    is_of_payee: bool = False
    """Whether it tells of the payee's dealings with others, which are no business of another bank."""


NOTICES: Final = Table(
    "fraud_notices",
    KEPT,
    Column("position", Number, primary_key=True, autoincrement=False),
    Column("bank", Number, nullable=False),
    Column("score", SmallInteger, nullable=False),
    Column("is_high", Boolean, nullable=False),
    Column("model", LargeBinary, nullable=False),
    Column("reasons", LargeBinary, nullable=False),
)
"""What the model said of a payment with a high score, and of each that waits. `bank`: the payer's. `score`: basis points, those that were signed if the payment
was scored before it was ordered. `is_high`: it belongs on the list of work. `reasons`: `Reason`s as JSON, the strongest first."""
Index("fraud_notices_of", NOTICES.c.bank, NOTICES.c.is_high, NOTICES.c.position)
Index("fraud_notices_high", NOTICES.c.is_high, NOTICES.c.position)

VERDICTS: Final = Table(
    "fraud_verdicts",
    KEPT,
    Column("position", Number, primary_key=True, autoincrement=False),
    Column("house", Number, primary_key=True, autoincrement=False),
    Column("is_fraud", Boolean, nullable=False),
    Column("author", String(160), nullable=False),
    Column("said_ms", Number, nullable=False),
)
"""Whether a person found a payment to be fraud; training learns from it. `house`: the payer's bank, or `SUPERVISOR`. Each has one word, its newest."""
Index("fraud_verdicts_said", VERDICTS.c.house, VERDICTS.c.said_ms)

VERDICT_HISTORY: Final = Table(
    "fraud_verdict_history",
    KEPT,
    Column("number", Number, primary_key=True, autoincrement=True),
    Column("position", Number, nullable=False),
    Column("house", Number, nullable=False),
    Column("is_fraud", Boolean, nullable=False),
    Column("author", String(160), nullable=False),
    Column("said_ms", Number, nullable=False),
)
"""Rows of `VERDICTS` that a later verdict replaced, in the order of `number`. Training ignores them."""
Index(
    "fraud_verdict_history_of",
    VERDICT_HISTORY.c.position,
    VERDICT_HISTORY.c.house,
    VERDICT_HISTORY.c.number,
)

STRETCHES: Final = Table(
    "fraud_stretches",
    KEPT,
    Column("after", Number, primary_key=True, autoincrement=False),
    Column("until", Number, nullable=False),
    Column("model", LargeBinary, nullable=False),
    Column("payments", Number, nullable=False),
    Column("digest", LargeBinary, nullable=False),
)
"""Which model scored the payments behind the position `after` up to `until`, and the SHA-256 of all their features and scores: a replay must find the same."""


class Drifted(Struct, frozen=True):
    """A feature whose values are spread otherwise than in the model's data."""

    feature: str
    words: str
    """What the feature is, for people."""
    index: int
    """Population stability index in hundredths."""


class Health(Struct, frozen=True):
    """How the service goes."""

    height: int
    """Every payment up to this block is scored."""
    model: str
    """Digest of the model that counts, in hex."""
    is_approved: bool
    """False: no trained model is approved, and the trees that learn from the stream count."""
    judged: int
    """How many of the last payments the next figures are about; 0: too few yet."""
    odd_per_mille: int
    """Of them, those that score 50 % or more. About 10 are usual."""
    is_score_drift: bool
    drifted: tuple[Drifted, ...] = ()
    """The worst first; empty: payments look as the model knows them."""
    shadow: str = ""
    """The model that waits for its approval."""
    shadow_odd_per_mille: int = 0


HEALTH: Final = Table(
    "fraud_health",
    KEPT,
    Column("number", SmallInteger, primary_key=True, autoincrement=False),
    Column("told_ms", Number, nullable=False),
    Column("health", LargeBinary, nullable=False),
)
"""One row, number 1, or none where no service ever ran. `health`: `Health` as JSON. `told_ms`: by the service's clock; it tells at least every `TOLD_S`."""
TOLD_S: Final = 10
