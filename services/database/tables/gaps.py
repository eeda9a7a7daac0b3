"""The tables of base states, and of the gaps in the indexed blocks that they bridge.

A gap ends with the block of its base state. What that state carries over, such as balances and
pending payments, has positions in that block from `CARRIED_INDEX` on, where no outcome can be.
"""

from typing import Final, NamedTuple

from sqlalchemy import Column, Connection, LargeBinary, Table, func, select

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.database.cursor import INDEX_MAX
from tallystick.services.database.tables.ledger import Number, Tables
from tallystick.services.database.tables.permanent import PERMANENT_METADATA

CARRIED_INDEX: Final = (INDEX_MAX + 1) // 2
OPENING_ID: Final = b""
REQUESTS_ACCOUNT: Final = b""

BASE_STATES: Final = Table(
    "base_states",
    PERMANENT_METADATA,
    Column("height", Number, primary_key=True, autoincrement=False),
    Column("stored_from", Number, nullable=False),
    Column("parent_link", LargeBinary, nullable=False),
    Column("accepted_ms", Number),
    Column("data", LargeBinary, nullable=False),
    info={"owner": "books"},
)
"""The verified base states. The block store has the blocks from `stored_from` to `height`, and
`parent_link` is the hash of the block before them.
"""

GAP_IDS: Final = Table(
    "gap_ids",
    PERMANENT_METADATA,
    Column("account", LargeBinary, primary_key=True),
    Column("id", LargeBinary, primary_key=True),
    Column("position", Number, primary_key=True, autoincrement=False),
    info={"owner": "books"},
)
"""The ids that were used in the stored blocks of a gap, which cannot be indexed because the state
before them is unknown. `OPENING_ID` marks new accounts, and `REQUESTS_ACCOUNT` paid requests.
"""


class Gap(NamedTuple):
    """Consecutive blocks that the tables lack."""

    first: int
    last: int
    begin_ms: int
    """The time of the last block before the gap."""
    end_ms: int
    stored_from: int
    is_accepted: bool
    """Whether an operator has resumed payments and event streams despite the gap."""

    @property
    def last_missing(self) -> int:
        """The last block that is not stored. Until the tables are rebuilt, at least the first."""
        return max(self.first, self.stored_from - 1)

    def build_error(self) -> Refused:
        """Return the refusal (HTTP 503) of a request whose answer may be in this gap."""
        return Refused(
            RejectReason.NOT_READY,
            f"The books are incomplete: they lack blocks {self.first} to {self.last}. Retry later.",
        )


def load_gaps(connection: Connection, tables: Tables) -> list[Gap]:
    """Return a generation's gaps, oldest first."""
    gaps, bases = tables.gaps.c, BASE_STATES.c
    progress = func.coalesce(bases.stored_from, 0), bases.accepted_ms.is_not(None)
    query = select(gaps.first, gaps.last, gaps.begin_ms, gaps.end_ms, *progress).outerjoin_from(
        tables.gaps, BASE_STATES, bases.height == gaps.last
    )
    return [Gap(*row) for row in connection.execute(query.order_by(gaps.last))]


def is_carried(position: int) -> bool:
    """Return whether a position is that of something that a base state carried over."""
    return position & INDEX_MAX >= CARRIED_INDEX
