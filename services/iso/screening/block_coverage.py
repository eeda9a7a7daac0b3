"""Decides whether the books would show a block on a failed payment's funds, if it had one.

The rule does not depend on a detected restore. The books must have every ledger block from the
payment's end up to now. Where a gap prevents that, an operator decides.
"""

import time
from collections.abc import Awaitable, Callable, Collection, Mapping
from dataclasses import dataclass
from datetime import UTC, date, datetime
from enum import Enum, auto
from typing import Final, NamedTuple

from sqlalchemy import exists, select

from tallystick.contracts.aml.restriction_changes import OVERFLOW_REFERENCE
from tallystick.network.iso20022.xml_element import Amount
from tallystick.network.proofs.receipts import INTERIM_STATUSES
from tallystick.network.wire.bounds import PENDING_MS_MAX
from tallystick.network.wire.errors import Refused
from tallystick.services.compliance.screening.requests import list_gateway_accounts
from tallystick.services.compliance.stops.blocks import LedgerRow
from tallystick.services.compliance.stops.transfers import list_attempts_up_to, read_outcomes
from tallystick.services.database.cursor import LedgerPosition, last_block_position
from tallystick.services.database.read_snapshot import POLL_S, Books, ReadSnapshot
from tallystick.services.database.tables.gaps import CARRIED_INDEX, Gap
from tallystick.services.database.tables.screening import BLOCKED
from tallystick.services.sql.changes import Topic

WAIT_S: Final = 5.0
"""How long one pass waits for the validators' height, and then for the books."""
_ZONE_OFFSET_MS_MAX: Final = 14 * 3_600_000


class Coverage(Enum):
    """What the books have of the time in which a payment's funds could be blocked."""

    COMPLETE = auto()
    BEHIND = auto()
    GAP = auto()


class Failure(NamedTuple):
    """A failed payment. The date and amount are None unless its message is readable and valid."""

    may_be_ordered: bool
    """False if a marker has the id of its first attempt."""
    is_resolved: bool = False
    value_date: date | None = None
    amount: Amount | None = None


@dataclass(slots=True)
class CoverageCheck:
    """Compares one gateway's books with the ledger."""

    books: Books
    payer: bytes
    fetch_height: Callable[[float], Awaitable[int]]
    """Returns the validators' height, or 0 after this many seconds."""
    _missed_height: int = 0
    """No pass waits again until the books have it, so that their outage delays no payments."""

    async def wait_for_coverage(
        self, failures: Mapping[bytes, Failure], timeout_s: float
    ) -> dict[bytes, Coverage]:
        """Return each payment's coverage as soon as none is behind, or after the timeout."""
        if not any(failure.may_be_ordered for failure in failures.values()):
            return await self._read_coverage(failures, 0)
        height = await self.fetch_height(WAIT_S)
        if not height or await self._is_stalled():
            return await self._read_coverage(failures, height)
        deadline_s = time.monotonic() + min(timeout_s, WAIT_S)
        changes = self.books.database.watch(Topic.BLOCK)
        while Coverage.BEHIND in (coverage := await self._read_coverage(failures, height)).values():
            if (remaining_s := deadline_s - time.monotonic()) <= 0:
                self._missed_height = height
                break
            await changes.wait(min(POLL_S, remaining_s))
        return coverage

    async def _is_stalled(self) -> bool:
        try:
            height = await self.books.run_query(lambda snapshot: snapshot.as_of.height)
        except Refused:
            return True
        return height < self._missed_height

    async def _read_coverage(
        self, failures: Mapping[bytes, Failure], height: int
    ) -> dict[bytes, Coverage]:
        try:
            return await self.books.run_query(_decide_coverage, self.payer, failures, height)
        except Refused:  # the books are not ready
            return dict.fromkeys(failures, Coverage.BEHIND)


def _decide_coverage(
    snapshot: ReadSnapshot, payer: bytes, failures: Mapping[bytes, Failure], height: int
) -> dict[bytes, Coverage]:
    accounts = {payer, *list_gateway_accounts(snapshot.connection)}
    ordered_ids = [id_ for id_ in failures if failures[id_].may_be_ordered]
    outcomes = read_outcomes(snapshot, accounts, ordered_ids)
    results = dict.fromkeys(failures, Coverage.COMPLETE)
    for id_, failure in failures.items():
        gaps: list[Gap] = []
        if failure.may_be_ordered:
            ends = outcomes[id_].values()
            gaps = _list_gaps_since(snapshot, id_, ends)
            # A validator can understate its height, so the payment's end must be there too.
            if not (0 < height <= snapshot.as_of.height and (gaps or _has_ended(id_, ends))):
                results[id_] = Coverage.BEHIND
                continue
        if any(
            _may_hide_block(snapshot, accounts, gap, failure, gap in gaps) for gap in snapshot.gaps
        ):
            results[id_] = Coverage.GAP
    return results


def _has_ended(id_: bytes, ends: Collection[LedgerRow]) -> bool:
    is_pending = any(end.status in INTERIM_STATUSES for end in ends)
    return not is_pending and any(end.id == id_ for end in ends)


def _list_gaps_since(snapshot: ReadSnapshot, id_: bytes, ends: Collection[LedgerRow]) -> list[Gap]:
    """Return the gaps in which an attempt may have ended, or which came later."""
    has_all_attempts = {end.id for end in ends} == {*list_attempts_up_to(id_)}
    position = min(end.position for end in ends) if has_all_attempts else 0
    return [gap for gap in snapshot.gaps if position <= last_block_position(gap.last)]


def _may_hide_block(
    snapshot: ReadSnapshot,
    accounts: Collection[bytes],
    gap: Gap,
    failure: Failure,
    is_spanned: bool,
) -> bool:
    """The ids of an accepted gap can be used again, so only its date places a resend there.

    A resolution does not count while the base state shows a block that may be the payment's.
    """

    def may_predate(time_ms: int) -> bool:
        last_date = datetime.fromtimestamp((time_ms + _ZONE_OFFSET_MS_MAX) / 1_000, UTC).date()
        is_early = failure.value_date is not None and failure.value_date <= last_date
        return is_spanned or (gap.is_accepted and is_early)

    if may_predate(gap.end_ms) and not failure.is_resolved:
        return True
    if failure.amount is None or not may_predate(gap.end_ms + PENDING_MS_MAX):  # if scheduled
        return False
    return _has_unexplained_block(snapshot, accounts, gap, failure.amount)


def _has_unexplained_block(
    snapshot: ReadSnapshot, accounts: Collection[bytes], gap: Gap, amount: Amount
) -> bool:
    """Return whether a block from a gap is still in force, has no hit, and fits this amount."""
    table = snapshot.tables.controls.restrictions.c
    first_position = LedgerPosition(gap.last, CARRIED_INDEX).position
    fits_overflow = (table.reference == OVERFLOW_REFERENCE) & (table.amount_minor > amount.minor)
    query = select(table.subject).where(
        table.position.between(first_position, last_block_position(gap.last)),
        table.ended.is_(None),
        table.by_authority.is_(False),
        table.asset == amount.currency,
        (table.amount_minor == amount.minor) | fits_overflow,
        ~exists().where(BLOCKED.c.digest == table.reference),
    )
    return any(subject in accounts for subject in snapshot.connection.scalars(query).all())
