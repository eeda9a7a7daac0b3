"""Suspends the decisions that let money move, because a restore may have lost their reversal."""

from collections.abc import Sequence
from typing import Final

from msgspec import structs
from sqlalchemy import Connection, delete, func, insert, select, update

from tallystick.services.compliance.restores.dormant_hits import reopen_cleared_hits
from tallystick.services.compliance.screening.credit_legs import CreditLeg
from tallystick.services.compliance.screening.hits import IS_ACTIVE, RESCREEN_MESSAGES
from tallystick.services.compliance.screening.lists import mark_lists_for_reimport
from tallystick.services.compliance.screening.outdated_results import UPDATE_UNSETTLED
from tallystick.services.compliance.screening.releases import void_signatures
from tallystick.services.compliance.stops import store
from tallystick.services.compliance.stops.blocks import read_time_ms
from tallystick.services.database.queries.bank_accounts import list_pooled_accounts
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.store.access_log import lock_access_log_head
from tallystick.services.database.store.approvals import decrypt_approvals, save_approvals
from tallystick.services.database.tables.cases import HEADS
from tallystick.services.database.tables.restores import IDENTITY, RESTORES
from tallystick.services.database.tables.screening import HITS
from tallystick.services.database.tables.user_data import APPROVALS
from tallystick.services.personal_data.vault import Vault
from tallystick.services.sql.changes import Topic, announce, change_rows

RESTORE_GRACE_MS: Final = 600_000
"""How long the services may run after a restore before a credit without its message gets a hit."""
APPROVAL_WARNING: Final = (
    "The database was restored, and a decline may have been lost. Ask the other approvers first."
)
_RESTORED_MS: Final = select(func.max(RESTORES.c.restored_ms))


def read_restored_ms(connection: Connection) -> int:
    """Return the time of the latest restore, or 0."""
    return connection.scalar(_RESTORED_MS) or 0


def select_lost_in_restore(snapshot: ReadSnapshot, legs: Sequence[CreditLeg]) -> set[CreditLeg]:
    """Return those of these credits without a message whose message a restore may have lost."""
    restored_ms = read_restored_ms(snapshot.connection) if legs else 0
    if not restored_ms:
        return set()
    announced = (leg for leg in legs if leg.commitment)
    return {leg for leg in announced if read_time_ms(snapshot, leg.position) <= restored_ms}


def is_in_restore_grace(connection: Connection, started_ms: int, now_ms: int) -> bool:
    """Return whether credits can still wait for the messages that the latest restore has lost.

    The time before the caller's start (`started_ms`) does not count, because a stopped bank fetches
    no messages.
    """
    restored_ms = read_restored_ms(connection)
    return bool(restored_ms) and now_ms < max(restored_ms, started_ms) + RESTORE_GRACE_MS


def select_awaited_credits(
    snapshot: ReadSnapshot, bank: int, legs: Sequence[CreditLeg], started_ms: int, now_ms: int
) -> set[CreditLeg]:
    """Return those of these credits without a message that need no hit yet.

    Only a pooled account's can wait, because the hub books nothing without the message. A customer
    could spend a credit to their own account.
    """
    if not legs or not is_in_restore_grace(snapshot.connection, started_ms, now_ms):
        return set()
    pooled_accounts = list_pooled_accounts(snapshot, bank)
    return select_lost_in_restore(snapshot, [leg for leg in legs if leg.payee in pooled_accounts])


def lock_decisions(connection: Connection) -> None:
    """Make every bank's decisions wait until the transaction ends."""
    for institution in sorted(connection.scalars(select(HEADS.c.institution))):
        lock_access_log_head(connection, institution)


def reopen_decisions(connection: Connection, vault: Vault, now_ms: int) -> None:
    """Record a restore. Lists must then be imported, hits cleared and returns ordered again."""
    lock_decisions(connection)
    now_ms = max(now_ms, read_restored_ms(connection) + 1)
    connection.execute(insert(RESTORES), {"restored_ms": now_ms})
    connection.execute(delete(IDENTITY))
    mark_lists_for_reimport(connection)
    change_rows(connection, Topic.SCREENED, RESCREEN_MESSAGES)
    connection.execute(UPDATE_UNSETTLED.values(is_screened=False))
    connection.execute(
        update(HITS).where(HITS.c.first_approver.is_not(None)).values(first_approver=None)
    )
    for bank in connection.scalars(select(HITS.c.bank).distinct()).all():
        reopen_cleared_hits(connection, vault, bank, now_ms)
    store.update_payments(connection, store.IS_UNFINISHED | store.has_hit(IS_ACTIVE), due_ms=0)
    void_signatures(connection)
    _restart_open_approvals(connection, vault, now_ms)
    announce(connection, Topic.RECORDS)


def _restart_open_approvals(connection: Connection, vault: Vault, now_ms: int) -> None:
    """Keep only the preparers' signatures, and warn the approvers.

    Declining would report a payment as failed that may have been approved and paid since.
    """
    rows = connection.execute(select(APPROVALS).where(APPROVALS.c.open_until_ms > now_ms)).all()
    if rows:
        approvals = [
            approval.with_step(structs.replace(approval.signing_steps[0], reason=APPROVAL_WARNING))
            for approval in decrypt_approvals(vault, rows)
        ]
        save_approvals(connection, vault, approvals)
