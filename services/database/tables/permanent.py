"""The tables that outlast a rebuild: stored blocks, proofs and the follower's own state.

`initialize_books` creates those that are missing. Alembic does not manage them.
"""

from typing import Final

from sqlalchemy import Boolean, Column, Integer, LargeBinary, MetaData, String, Table, Text

from tallystick.services.database.tables.controls import Number, define_incoming_tables

PERMANENT_METADATA: Final = MetaData()
"""The tables that a rebuild does not touch."""

INCOMING: Final = define_incoming_tables(PERMANENT_METADATA)

RECORDS: Final = Table(
    "records",
    PERMANENT_METADATA,
    Column("last", Number, primary_key=True, autoincrement=False),
    Column("first", Number, nullable=False),
    Column("data", LargeBinary, nullable=False),
    info={"owner": "books"},
)
"""Compressed ranges of certified blocks, keyed by their last height."""

MERGE_PROGRESS: Final = Table(
    "merge_progress",
    PERMANENT_METADATA,
    Column("height", Number, primary_key=True, autoincrement=False),
    Column("peaks", LargeBinary),
    info={"owner": "books"},
)
"""At most one row: the block up to which empty ranges are merged, and the peaks of the history tree
after that block, if they are known.
"""

EPOCHS: Final = Table(
    "epochs",
    PERMANENT_METADATA,
    Column("epoch", Number, primary_key=True, autoincrement=False),
    Column("step", LargeBinary, nullable=False),
    info={"owner": "books"},
)
"""The `EpochStep` that started each epoch, from epoch 1 on."""

FEED_EVIDENCE: Final = Table(
    "feed_evidence",
    PERMANENT_METADATA,
    Column("epoch", Number, primary_key=True, autoincrement=False),
    Column("signer", Integer, primary_key=True, autoincrement=False),
    Column("summaries", Text, nullable=False),
    info={"owner": "books"},
)
"""For each validator that signed a false feed, a JSON list of its `SignedFeedSummary` and of those
that contradict it.
"""

GENERATIONS: Final = Table(
    "generations",
    PERMANENT_METADATA,
    Column("number", Integer, primary_key=True, autoincrement=False),
    Column("state", String(8), nullable=False),
    Column("format", Integer, nullable=False),
    Column("genesis", LargeBinary, nullable=False),
    Column("height", Number, nullable=False),
    Column("link", LargeBinary, nullable=False),
    info={"owner": "books"},
)
"""One row per table generation.

`state` is filling, current or old. `height` and `link` identify the last block written to the
generation, and change in the same transaction as its rows. `genesis` is the genesis hash.
"""

ALARMS: Final = Table(
    "alarms",
    PERMANENT_METADATA,
    Column("number", Integer, primary_key=True),
    Column("kind", String(32), nullable=False),
    Column("since_ms", Number, nullable=False),
    Column("ended_ms", Number),
    Column("height", Number, nullable=False),
    Column("about", String(128), nullable=False),
    Column("sentence", String(1024), nullable=False),
    info={"owner": "books"},
)
"""Alerts for the operator, such as a balance mismatch or two certified blocks at one height."""

NODE_STATES: Final = Table(
    "node_states",
    PERMANENT_METADATA,
    Column("name", String(64), primary_key=True),
    Column("node", Integer),
    Column("answers", Boolean, nullable=False),
    Column("height", Number),
    Column("block_time_ms", Number),
    Column("answered_ms", Number),
    Column("sentence", String(512), nullable=False),
    info={"owner": "database"},
)
"""The status that each node last reported to the follower."""

FOLLOWER_PROGRESS: Final = Table(
    "following",
    PERMANENT_METADATA,
    Column("number", Integer, primary_key=True, autoincrement=False),
    Column("node", String(64), nullable=False),
    Column("node_height", Number, nullable=False),
    Column("answered_ms", Number, nullable=False),
    Column("payments", Number, nullable=False),
    Column("agreed_height", Number),
    info={"owner": "books"},
)
"""Has a single row, with number 1."""

ACCOUNT_PROOFS: Final = Table(
    "account_proofs",
    PERMANENT_METADATA,
    Column("account", LargeBinary, primary_key=True),
    Column("height", Number, primary_key=True, autoincrement=False),
    Column("time_ms", Number, nullable=False),
    Column("data", LargeBinary),
    info={"owner": "books"},
)
"""Compressed account proofs (`ProvenRecord`). A row at height 0 has no proof and marks the
opt-in.
"""

PROOF_JOBS: Final = Table(
    "proof_wishes",
    PERMANENT_METADATA,
    Column("account", LargeBinary, primary_key=True),
    Column("first", Number, primary_key=True, autoincrement=False),
    Column("last", Number, primary_key=True, autoincrement=False),
    Column("reached", Number, nullable=False),
    Column("why", String(512)),
    info={"owner": "books"},
)
"""One job per account and block range (`first` to `last`).

`reached` is the replay's progress, and the job is complete when it equals `last`. `why` is the
error message of a failed job.
"""

SHARD_BANKS: Final = Table(
    "shard_banks",
    PERMANENT_METADATA,
    Column("generation", Integer, primary_key=True, autoincrement=False),
    Column("bank", Number, primary_key=True, autoincrement=False),
    info={"owner": "database"},
)
"""The banks of each table generation. A generation without rows has every bank."""
