"""Proofs of accounts as they were, which the books keep for those accounts that want it.

A node proves the newest state only, and two neighbouring proofs in a statement are 24 hours apart at most. So the follower asks for one every
`PROOF_EVERY_MS`. Not here: statements (`services.books.statement_proofs`), who asks the nodes (`services.books.sync`).
"""

import zlib
from typing import Final

from sqlalchemy import Column, Connection, LargeBinary, Table, func, insert, select

from tallystick.network.proofs.state_records import ProvenRecord
from tallystick.network.proofs.verifier import ACCOUNT_KEY
from tallystick.network.wire import bounds
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.tables import LASTING, Number

PROOF_EVERY_MS: Final = 12 * 3_600_000
"""Half of what may lie between two, so that one may be missed."""
DUE_MAX: Final = 100
"""Accounts named at once."""
WANTING_MAX: Final = 10_000
"""Accounts that proofs are kept of: each takes about 4 MB a year."""
ACCOUNT_PROOFS: Final = Table(
    "account_proofs",
    LASTING,
    Column("account", LargeBinary, primary_key=True),
    Column("height", Number, primary_key=True, autoincrement=False),
    Column("time_ms", Number, nullable=False),
    Column("data", LargeBinary),
)
"""Compressed `ProvenRecord`s of accounts. The row of height 0 holds none: it says that the account wants them."""

RECORD: Final = Codec(ProvenRecord, bounds.RECEIPT_BYTES_MAX)


def want_proofs(connection: Connection, account: bytes, now_ms: int) -> None:
    """From now on proofs of this account are kept. `Refused(QUOTA_SPENT)` if they are of too many others already."""
    table = ACCOUNT_PROOFS.c
    wanting = list(connection.scalars(select(table.account).where(table.height == 0)))
    if account in wanting:
        return
    if len(wanting) >= WANTING_MAX:
        raise Refused(
            RejectReason.QUOTA_SPENT, f"Proofs are kept of {WANTING_MAX} accounts already."
        )
    connection.execute(insert(ACCOUNT_PROOFS).values(account=account, height=0, time_ms=now_ms))


def due(connection: Connection, now_ms: int) -> list[bytes]:
    """Accounts that want proofs and whose newest one is `PROOF_EVERY_MS` old, the oldest first."""
    proofs = ACCOUNT_PROOFS.c
    wanting = select(proofs.account).where(proofs.height == 0).subquery()
    newest = ACCOUNT_PROOFS.alias()
    taken_ms = (
        select(func.max(newest.c.time_ms))
        .where(newest.c.account == wanting.c.account, newest.c.height > 0)
        .scalar_subquery()
    )
    since = func.coalesce(taken_ms, 0)
    rows = connection.scalars(
        select(wanting.c.account)
        .where(since <= now_ms - PROOF_EVERY_MS)
        .order_by(since, wanting.c.account)
        .limit(DUE_MAX)
    )
    return list(rows)


def keep_proof(connection: Connection, record: ProvenRecord) -> None:
    """Keep a proof that was checked. One of the same block stays as it is."""
    account, header = record.key.removeprefix(ACCOUNT_KEY), record.block.header
    table = ACCOUNT_PROOFS.c
    here = table.account == account, table.height == header.height
    if connection.execute(select(table.height).where(*here)).first() is None:
        data = zlib.compress(RECORD.encode(record))
        row = {"account": account, "height": header.height, "time_ms": header.time_ms, "data": data}
        connection.execute(insert(ACCOUNT_PROOFS).values(row))
