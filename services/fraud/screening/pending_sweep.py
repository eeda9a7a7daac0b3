"""Visits the pending payments that may need an action, one page at a time.

An account can have 100,000 holds, so no round checks the hits and signatures of all of them, and
a sweep searches all of them only if a hit concerns a further account.
"""

from collections.abc import Collection
from dataclasses import dataclass
from functools import lru_cache
from typing import Any, Final, NamedTuple

from sqlalchemy import CompoundSelect, Select, Table, bindparam, select, union

from tallystick.services.compliance.cases.pending_payments import find_pending_hits
from tallystick.services.compliance.screening.hits import has_bank
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.tables.screening import HITS, STOPPED, STOPS_ACCOUNT
from tallystick.services.fraud.screening.loaded_lists import LoadedLists

PAGE_SIZE: Final = 500
PATROL_SIZE: Final = 100
"""How many pending payments each search also checks in turn, for hits that a restore has added."""


@dataclass(slots=True)
class PendingSweep:
    """One pass over the pending payments that had a hit or lacked names when it began."""

    lists: LoadedLists | None
    screened_position: int
    """With `lists`, how far the payments had been screened then."""
    remaining: list[bytes]
    unchecked_pages: int = 0
    """The visited pages on which a payment may still have to be paused or ended."""
    has_backlog: bool = False
    """Whether a page needed more actions than one batch has."""

    def take_page(self) -> set[bytes]:
        """Remove the next page before it is handled, so that its failure delays no other page."""
        page = set(self.remaining[:PAGE_SIZE])
        del self.remaining[:PAGE_SIZE]
        self.unchecked_pages += 1
        return page


class HitSearch(NamedTuple):
    """The pending payments that had a hit at a ledger position."""

    digests: Collection[bytes]
    position: int
    accounts: set[bytes]
    """The accounts that an uncleared hit concerned."""
    patrol_position: int = -1


def search_pending_hits(snapshot: ReadSnapshot, bank: int, previous: HitSearch | None) -> HitSearch:
    """Find the bank's pending payments with hits, among those that can have changed."""
    connection = snapshot.connection
    position = snapshot.last_position
    accounts = set(connection.scalars(_select_accounts(snapshot.tables.controls.customers, bank)))
    if previous is None or accounts - previous.accounts:
        return HitSearch(list(find_pending_hits(snapshot, bank)), position, accounts)
    pending, patrol, stopped = _select_candidates(snapshot.tables.waits, PATROL_SIZE)
    patrolled = connection.execute(patrol, {"after": previous.patrol_position}).all()
    candidates = {*previous.digests, *(row.digest for row in patrolled)}
    candidates.update(connection.scalars(pending, {"after": previous.position}))
    candidates.update(connection.scalars(stopped))
    digests = list(find_pending_hits(snapshot, bank, candidates))
    patrol_position = patrolled[-1].position if len(patrolled) == PATROL_SIZE else -1
    return HitSearch(digests, position, accounts, patrol_position)


@lru_cache(maxsize=2)
def _select_candidates(waits: Table, patrol_size: int) -> tuple[Select[Any], ...]:
    """Build the queries for the pending payments after a position, the first few of those, and the
    stopped ones.
    """
    pending = select(waits.c.digest, waits.c.position).filter_by(ended=None)
    pending = pending.where(waits.c.position > bindparam("after")).order_by(waits.c.position)
    # A new hit or a decision makes a stopped payment due, and it stays due while it is pending.
    is_pending = select(waits.c.digest).filter_by(digest=STOPPED.c.digest, ended=None).exists()
    stopped = select(STOPPED.c.digest).where(STOPPED.c.due_ms >= 0, is_pending)
    return pending, pending.limit(patrol_size), stopped


@lru_cache(maxsize=16)
def _select_accounts(links: Table, bank: int) -> CompoundSelect[Any]:
    accounts = select(HITS.c.account).where(STOPS_ACCOUNT, has_bank(bank))
    hit_link = links.alias("hit_link")
    customers = select(hit_link.c.customer).where(hit_link.c.account.in_(accounts))
    linked = select(links.c.account).filter_by(bank=bank).where(links.c.customer.in_(customers))
    return union(accounts, linked)
