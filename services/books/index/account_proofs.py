"""Stores historical state proofs for the accounts that have opted in.

A node can prove only the latest state, and consecutive proofs in a statement must be at most 24
hours apart. The follower therefore fetches a proof every `PROOF_INTERVAL_MS`. Fetching proofs and
building statements are in other modules.
"""

import zlib
from typing import Final

from sqlalchemy import Connection, func, insert, select

from tallystick.network.proofs.state_records import PROVEN_RECORD, ProvenRecord
from tallystick.network.proofs.verifier import ACCOUNT_KEY_PREFIX
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.database.tables.permanent import ACCOUNT_PROOFS

PROOF_INTERVAL_MS: Final = 12 * 3_600_000
"""Half of the maximum gap between two proofs, so that one can be missed."""
DUE_ACCOUNTS_MAX: Final = 100
"""Maximum number of accounts that `find_accounts_due_for_proof` returns per call."""
PROOF_ACCOUNTS_MAX: Final = 10_000
"""Maximum number of accounts for which proofs are stored. Each takes about 4 MB a year."""


def enable_proofs(connection: Connection, account: bytes, now_ms: int) -> None:
    """Start collecting proofs for this account.

    Raises `Refused(QUOTA_SPENT)` if the maximum number of accounts has been reached.
    """
    table = ACCOUNT_PROOFS.c
    # A row at height 0 records that an account has opted in.
    enabled_accounts = list(connection.scalars(select(table.account).where(table.height == 0)))
    if account in enabled_accounts:
        return
    if len(enabled_accounts) >= PROOF_ACCOUNTS_MAX:
        raise Refused(
            RejectReason.QUOTA_SPENT,
            "Cannot enable proofs for this account: proofs are already collected for the "
            f"maximum of {PROOF_ACCOUNTS_MAX} accounts.",
        )
    connection.execute(insert(ACCOUNT_PROOFS).values(account=account, height=0, time_ms=now_ms))


def find_accounts_due_for_proof(connection: Connection, now_ms: int) -> list[bytes]:
    """Return the opted-in accounts whose latest proof is at least `PROOF_INTERVAL_MS` old, oldest
    first.
    """
    proofs = ACCOUNT_PROOFS.c
    # A row at height 0 records that an account has opted in.
    enabled_accounts = select(proofs.account).where(proofs.height == 0).subquery()
    stored_proofs = ACCOUNT_PROOFS.alias()
    max_time_ms = (
        select(func.max(stored_proofs.c.time_ms))
        .where(stored_proofs.c.account == enabled_accounts.c.account, stored_proofs.c.height > 0)
        .scalar_subquery()
    )
    last_proof_ms = func.coalesce(max_time_ms, 0)
    rows = connection.scalars(
        select(enabled_accounts.c.account)
        .where(last_proof_ms <= now_ms - PROOF_INTERVAL_MS)
        .order_by(last_proof_ms, enabled_accounts.c.account)
        .limit(DUE_ACCOUNTS_MAX)
    )
    return list(rows)


def store_proof(connection: Connection, record: ProvenRecord) -> None:
    """Store a verified account proof. Do nothing if one already exists for this account and
    height.
    """
    account = record.key.removeprefix(ACCOUNT_KEY_PREFIX)
    header = record.block.header
    table = ACCOUNT_PROOFS.c
    conditions = table.account == account, table.height == header.height
    if connection.execute(select(table.height).where(*conditions)).first() is None:
        data = zlib.compress(PROVEN_RECORD.encode(record))
        row = {"account": account, "height": header.height, "time_ms": header.time_ms, "data": data}
        connection.execute(insert(ACCOUNT_PROOFS).values(row))
