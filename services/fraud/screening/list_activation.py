"""Decides when a bank's lists are in force: no pending payment can settle unchecked against them.

1. Every payment that was attested under earlier lists is on the ledger, or its attestation has
   expired.
2. Every payment that was pending at that point has been screened again, and paused if it has a hit.

A payment that waits for approval is screened when it is submitted, and the gateway delivers a
message only if it was screened against the current lists. Neither needs tracking here.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable
from typing import Final

from sqlalchemy import select

from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.compliance.cases.pending_payments import list_pending_payments
from tallystick.services.compliance.screening.lists import SILENT_MS, load_progress
from tallystick.services.database.cursor import last_block_position
from tallystick.services.database.read_snapshot import Books, ReadSnapshot
from tallystick.services.database.tables.ledger import id_suffix
from tallystick.services.fraud.config import SCORE_VALIDITY_MS
from tallystick.services.fraud.screening.loaded_lists import LoadedLists
from tallystick.services.sql.batches import batched

SIGNING_MARGIN_MS: Final = 30_000
"""How long after its screening began a payment's attestation may be dated."""
_UNKNOWN_PAYMENTS: Final = 1 << 64
"""Stands for the payments that an earlier process attested. No digest has this suffix."""
_REPEATABLE: Final = [
    reason.number for reason in (RejectReason.UNKNOWN_ACCOUNT, RejectReason.WRONG_KEYS)
]
"""A payment that was rejected for one of these reasons can still be ordered."""


class ListActivation:
    """Follows each bank's payments from their screening to the ledger. Use it from one loop."""

    def __init__(self, books: Books) -> None:
        self._books = books
        validity_ms = min(SCORE_VALIDITY_MS, books.genesis.parameters.max_validity_ms // 2)
        self._attested_ms = validity_ms + SIGNING_MARGIN_MS
        self._attested: dict[int, dict[bytes, dict[int, int]]] = defaultdict(dict)
        """When each attestation expires, by bank, lists and digest suffix, oldest first."""
        self._known_banks: set[int] = set()
        self._barriers: dict[int, tuple[LoadedLists, int]] = {}
        """The ledger position at which step 1 was complete for a bank's lists."""
        self._checked: dict[int, tuple[LoadedLists, int]] = {}

    def add_attested(self, bank: int, lists: bytes, digests: Iterable[bytes], now_ms: int) -> None:
        """Note payments that are about to be screened against the lists with this digest."""
        deadlines = self._attested[bank].setdefault(lists, {})
        for suffix in map(id_suffix, digests):
            deadlines[suffix] = max(deadlines.pop(suffix, 0), now_ms + self._attested_ms)

    def take_over(self) -> None:
        """Note that another instance may have attested payments since this one last did."""
        self._known_banks.clear()

    def mark_checked(self, bank: int, lists: LoadedLists, position: int) -> None:
        """Note that the pending payments up to a position are screened, and paused if they hit."""
        self._checked[bank] = lists, position

    async def is_in_force(self, bank: int, lists: LoadedLists) -> bool:
        """Return whether these lists are in force. Call it regularly, and before each report of
        progress, because it also drops expired attestations and reads the previous report.
        """
        if bank not in self._known_banks:
            await self._add_earlier_process(bank)
        outdated = {
            suffix
            for digest, deadlines in self._attested[bank].items()
            if digest != lists.digest
            for suffix in deadlines
        }
        ordered, time_ms, position = await self._books.run_query(_find_ordered, outdated)
        self._drop_attested(bank, ordered, time_ms)
        if _get_position(self._barriers, bank, lists) < 0:
            if any(digest != lists.digest for digest in self._attested[bank]):
                return False
            self._barriers[bank] = lists, position
        checked_position = _get_position(self._checked, bank, lists)
        unchecked = await self._books.run_query(list_pending_payments, bank, checked_position, 1)
        return not unchecked or unchecked[0].position > self._barriers[bank][1]

    async def _add_earlier_process(self, bank: int) -> None:
        """Assume that the previous process attested payments until it was last known to run."""
        if (progress := await self._books.database.read(load_progress, bank)) is not None:
            lists = progress.lists if progress.is_in_force else b""
            until_ms = progress.reported_ms + SILENT_MS + self._attested_ms
            attested = self._attested[bank]
            attested[lists] = {_UNKNOWN_PAYMENTS: until_ms} | attested.get(lists, {})
        self._known_banks.add(bank)

    def _drop_attested(self, bank: int, ordered: Collection[int], time_ms: int) -> None:
        for digest, deadlines in list(self._attested[bank].items()):
            expired = []
            for suffix, until_ms in deadlines.items():
                if until_ms >= time_ms:
                    break
                expired.append(suffix)
            for suffix in (*expired, *ordered):
                deadlines.pop(suffix, None)
            if not deadlines:
                del self._attested[bank][digest]


def _get_position(
    positions: dict[int, tuple[LoadedLists, int]], bank: int, lists: LoadedLists
) -> int:
    """Return the position that is stored for exactly these lists, or -1."""
    stored_lists, position = positions.get(bank, (None, -1))
    return position if stored_lists is lists else -1


def _find_ordered(snapshot: ReadSnapshot, suffixes: set[int]) -> tuple[set[int], int, int]:
    """Return the digest suffixes that are on the ledger, and the ledger's time and position."""
    payments = snapshot.tables.payments.c
    query = select(payments.digest_end).where(payments.reason.not_in(_REPEATABLE))
    ordered = {
        suffix
        for batch in batched(suffixes - {_UNKNOWN_PAYMENTS})
        for suffix in snapshot.connection.scalars(query.where(payments.digest_end.in_(batch)))
    }
    return ordered, snapshot.as_of.time_ms, last_block_position(snapshot.as_of.height)
