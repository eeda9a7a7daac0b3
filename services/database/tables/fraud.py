"""Tables for the fraud service's scores and health, and for officers' dispositions of its alerts.

Payments are identified by ledger position, so the rows survive a rebuild. No row contains a
customer's name or text.
"""

from typing import Final

from msgspec import Struct
from sqlalchemy import (
    Boolean,
    Column,
    Connection,
    Index,
    LargeBinary,
    SmallInteger,
    String,
    Table,
    func,
    select,
)

from tallystick.services.database.tables.ledger import Number
from tallystick.services.database.tables.user_data import STORE_METADATA

SUPERVISOR: Final = -1
"""The `house` value of a disposition recorded by the supervisor rather than by a bank."""


class Reason(Struct, frozen=True, array_like=True):
    """A human-readable reason why a payment looks unusual."""

    text: str
    is_of_payee: bool = False
    """Whether it reveals the payee's activity with others, which other banks may not see."""


NOTICES: Final = Table(
    "fraud_notices",
    STORE_METADATA,
    Column("position", Number, primary_key=True, autoincrement=False),
    Column("bank", Number, nullable=False),
    Column("score", SmallInteger, nullable=False),
    Column("is_high", Boolean, nullable=False),
    Column("model", LargeBinary, nullable=False),
    Column("reasons", LargeBinary, nullable=False),
    info={"owner": "fraud"},
)
"""The model's result for each payment that scored high or was held.

`bank` is the payer's bank. `score` is in basis points, and is the signed score if the payment was
scored before ordering. `is_high` puts it in the review queue. `reasons` is a JSON list of `Reason`,
most significant first.
"""
Index("fraud_notices_of", NOTICES.c.bank, NOTICES.c.is_high, NOTICES.c.position)
Index("fraud_notices_high", NOTICES.c.is_high, NOTICES.c.position)

VERDICTS: Final = Table(
    "fraud_verdicts",
    STORE_METADATA,
    Column("position", Number, primary_key=True, autoincrement=False),
    Column("house", Number, primary_key=True, autoincrement=False),
    Column("is_fraud", Boolean, nullable=False),
    Column("author", String(160), nullable=False),
    Column("said_ms", Number, nullable=False),
    info={"owner": "database"},
)
"""Each institution's latest disposition per payment, which is used to train models.

`house` is the payer's bank or `SUPERVISOR`.
"""
Index("fraud_verdicts_author", VERDICTS.c.author)
Index("fraud_verdicts_said", VERDICTS.c.house, VERDICTS.c.said_ms)

VERDICT_HISTORY: Final = Table(
    "fraud_verdict_history",
    STORE_METADATA,
    Column("number", Number, primary_key=True, autoincrement=True),
    Column("position", Number, nullable=False),
    Column("house", Number, nullable=False),
    Column("is_fraud", Boolean, nullable=False),
    Column("author", String(160), nullable=False),
    Column("said_ms", Number, nullable=False),
    info={"owner": "database"},
)
"""Superseded rows of `VERDICTS`, ordered by `number`. Training ignores them."""
Index("fraud_verdict_history_author", VERDICT_HISTORY.c.author)
Index(
    "fraud_verdict_history_of",
    VERDICT_HISTORY.c.position,
    VERDICT_HISTORY.c.house,
    VERDICT_HISTORY.c.number,
)

SCORED_RANGES: Final = Table(
    "fraud_stretches",
    STORE_METADATA,
    Column("after", Number, primary_key=True, autoincrement=False),
    Column("until", Number, nullable=False),
    Column("model", LargeBinary, nullable=False),
    Column("payments", Number, nullable=False),
    Column("digest", LargeBinary, nullable=False),
    Column("by_customer", Boolean),
    info={"owner": "fraud"},
)
"""The model that scored each range of payments, from position `after` (exclusive) to `until`.

`digest` is the SHA-256 of their features and scores, which a replay must reproduce. `by_customer`
is NULL if an earlier release scored them by ledger account.
"""

SCORE_CHECKSUMS: Final = Table(
    "fraud_score_checksums",
    STORE_METADATA,
    Column("after", Number, primary_key=True, autoincrement=False),
    Column("checksums", LargeBinary, nullable=False),
    info={"owner": "fraud"},
)
"""A `ScoreChecksum` for each payment after a position, to find those that differ in a range."""

LATE_MESSAGES: Final = Table(
    "fraud_late_messages",
    STORE_METADATA,
    Column("position", Number, primary_key=True, autoincrement=False),
    Column("id", LargeBinary, nullable=False),
    Column("payer", LargeBinary, nullable=False),
    Column("time_ms", Number, nullable=False),
    Column("is_monitored", Boolean),
    Column("repaired_history", Number),
    info={"owner": "fraud"},
)
"""The incoming payments that were scored at `time_ms`, before the gateway had their messages.

`repaired_history` is the newest history in which the payment was moved to its customer.
"""
Index("fraud_late_messages_time", LATE_MESSAGES.c.time_ms)

HISTORY_HEADS: Final = Table(
    "fraud_history_heads",
    STORE_METADATA,
    Column("number", Number, primary_key=True, autoincrement=False),
    Column("owner", String(128), nullable=False),
    Column("state", String(16), nullable=False),
    Column("writer", LargeBinary, nullable=False),
    Column("written_ms", Number, nullable=False),
    Column("feature_version", Number, nullable=False),
    Column("position", Number, nullable=False),
    Column("time_ms", Number, nullable=False),
    Column("started_ms", Number, nullable=False),
    Column("gap_ends", LargeBinary, nullable=False),
    Column("erasures", Number, nullable=False),
    info={"owner": "fraud"},
)
"""How far each payment history has got. A service has one history, or two during a rebuild."""

HISTORIES: Final = Table(
    "fraud_histories",
    STORE_METADATA,
    Column("history", Number, primary_key=True, autoincrement=False),
    Column("key", LargeBinary, primary_key=True),
    Column("last_ms", Number, nullable=False),
    Column("activity", LargeBinary),
    info={"owner": "fraud"},
)
"""One row per party and asset. `key` is a ledger account or a person's id, and the asset's code.

`activity` is an `AccountActivity` as MessagePack, which keeps the order of its maps. It is NULL
once it has expired.
"""
COUNTERPARTY_PREFIX: Final = b"\0"
"""Keeps a party that another bank's message names from adding to a customer's history."""

ONLINE_MODELS: Final = Table(
    "fraud_online_models",
    STORE_METADATA,
    Column("history", Number, primary_key=True, autoincrement=False),
    Column("bank", Number, primary_key=True, autoincrement=False),
    Column("trees", LargeBinary),
    Column("samples", LargeBinary, nullable=False),
    info={"owner": "fraud"},
)
"""Each payer bank's online model: its last checkpoint, if any, and the samples learned since."""


class DriftedFeature(Struct, frozen=True):
    """A feature whose distribution has drifted from the model's training data."""

    feature: str
    words: str
    """A human-readable description of the feature."""
    index: int
    """Population stability index in hundredths."""


class Health(Struct, frozen=True):
    height: int
    """All payments up to this block have been scored."""
    model: str
    """Digest of the active model, in hex."""
    is_approved: bool
    """False if no trained model is approved, in which case the online-learning trees are used."""
    judged: int
    """Number of recent payments that the following figures cover, or 0 if there are too few."""
    odd_per_mille: int
    """Share of those payments that score 50% or more, per thousand. About 10 is normal."""
    is_score_drift: bool
    drifted: tuple[DriftedFeature, ...] = ()
    """Features that have drifted, worst first. Empty if there is no drift."""
    shadow: str = ""
    """The shadow model that is awaiting approval."""
    shadow_odd_per_mille: int = 0


HEALTH: Final = Table(
    "fraud_health",
    STORE_METADATA,
    Column("number", SmallInteger, primary_key=True, autoincrement=False),
    Column("told_ms", Number, nullable=False),
    Column("health", LargeBinary, nullable=False),
    info={"owner": "fraud"},
)
"""The latest health report: one row with number 1, or none if the service has never run.

`health` is a `Health` as JSON. `told_ms` is the report time by the service's clock. The service
reports at least every `HEALTH_REPORT_INTERVAL_S`.
"""
HEALTH_REPORT_INTERVAL_S: Final = 10

FILES: Final = Table(
    "fraud_files",
    STORE_METADATA,
    Column("name", String(160), primary_key=True),
    Column("content", LargeBinary, nullable=False),
    info={"owner": "fraud"},
)
"""Models, monitoring rules, their decision logs and the settings log."""
SNAPSHOT_FILE: Final = "snapshot"
"""The file in which releases up to 0.5.0 stored the whole payment history."""

IN_FLIGHT: Final = Table(
    "fraud_in_flight",
    STORE_METADATA,
    Column("digest_end", Number, primary_key=True, autoincrement=False),
    Column("digest", LargeBinary, nullable=False),
    Column("time_ms", Number, nullable=False),
    Column("payment", LargeBinary, nullable=False),
    info={"owner": "fraud"},
)
"""The encoded payments that were assessed, and are not yet within `SCORED_RANGES`."""


def lock_scores(connection: Connection) -> None:
    """Serialize the writers of `SCORED_RANGES`, which may have different leases."""
    if connection.dialect.name == "postgresql":
        connection.exec_driver_sql(f"SELECT pg_advisory_xact_lock({int.from_bytes(b'fraud')})")


def read_last_account_score(connection: Connection) -> int:
    """Return the last position that an earlier release scored by ledger account, or -1."""
    query = select(func.max(SCORED_RANGES.c.until)).where(SCORED_RANGES.c.by_customer.is_(None))
    return connection.scalar(query) or -1
