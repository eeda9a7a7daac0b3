"""Lists a bank's open hits across its cases, in the order in which an officer wants them."""

import re
from collections.abc import Callable, Mapping, Sequence
from enum import StrEnum
from typing import Final, NamedTuple

from sqlalchemy import Connection, func, select

from tallystick.network.wire.errors import bad_field_error
from tallystick.services.compliance.cases.hit_queries import find_open_alerts
from tallystick.services.compliance.screening.hits import ID_BYTES, Hit, has_bank, load_hits
from tallystick.services.database.tables.screening import HITS
from tallystick.services.personal_data.vault import Vault
from tallystick.services.sql.batches import batched

BATCH_HITS_MAX: Final = 100
"""Maximum number of hits on a page, and in one decision."""
SORTED_MAX: Final = 1_000
"""Sorting decrypts the hits, so a larger backlog is sorted in parts of this size, oldest first."""
_ID_PREFIX: Final = re.compile(r"[0-9a-f]{12,32}")


class HitOrder(StrEnum):
    """The orders in which open hits can be listed."""

    OLDEST = "oldest"
    WEAKEST = "weakest"
    STRONGEST = "strongest"
    NAME = "name"
    ENTRY = "entry"


def _get_score(hit: Hit) -> int:
    return max((match.score for match in hit.matches), default=100)


def _get_entry(hit: Hit) -> str:
    return " ".join(f"{match.list_name} {match.entry_id}" for match in hit.matches)


_SORT_KEYS: Final[Mapping[HitOrder, Callable[[Hit], int | str]]] = {
    HitOrder.WEAKEST: _get_score,
    HitOrder.STRONGEST: lambda hit: -_get_score(hit),
    HitOrder.NAME: lambda hit: hit.party.display_name.casefold(),
    HitOrder.ENTRY: _get_entry,
}


class QueuedHit(NamedTuple):
    """An open hit, and the alert under which its decision is recorded."""

    hit: Hit
    case_number: int
    alert: str


class HitQueue(NamedTuple):
    """One page of open hits."""

    hits: list[QueuedHit]
    total: int
    next: int | None
    """The offset of the next page."""


def list_open_hits(
    connection: Connection, vault: Vault, bank: int, order: HitOrder, offset: int = 0
) -> HitQueue:
    """Return one page of the bank's open hits."""
    query = select(HITS.c.id).filter_by(state="open", is_dormant=None).where(has_bank(bank))
    total = connection.scalar(query.with_only_columns(func.count(HITS.c.id))) or 0
    if offset >= total:
        return HitQueue([], total, None)
    query = query.order_by(HITS.c.found_ms, HITS.c.id)
    if order is HitOrder.OLDEST:
        ids = connection.scalars(query.offset(offset).limit(BATCH_HITS_MAX)).all()
    else:
        start = offset % SORTED_MAX
        part = connection.scalars(query.offset(offset - start).limit(SORTED_MAX)).all()
        ids = _sort_ids(connection, vault, bank, part, order)[start : start + BATCH_HITS_MAX]
    hits = sorted(load_hits(connection, vault, bank, ids), key=lambda hit: ids.index(hit.id))
    end = offset + len(ids)
    page = _attach_cases(connection, vault, bank, hits)
    return HitQueue(page, total, end if offset < end < total else None)


def select_hits(
    connection: Connection, vault: Vault, bank: int, prefixes: Sequence[str]
) -> list[QueuedHit]:
    """Return the hits whose ids start with these hex digits, oldest first.

    Raises `Refused(BAD_FIELD)` unless all of them can be decided together.
    """
    if not 0 < len(prefixes) <= BATCH_HITS_MAX:
        raise bad_field_error(f"Select 1 to {BATCH_HITS_MAX} hits.")
    ids = {_find_open_hit_id(connection, bank, prefix.strip().lower()) for prefix in prefixes}
    queued = _attach_cases(connection, vault, bank, load_hits(connection, vault, bank, ids))
    if others := ids - {item.hit.id for item in queued if item.hit.is_list_match}:
        raise bad_field_error(
            f"Decide hit {min(others).hex()[:12]} in its case. A batch takes only matches with a "
            "list whose cases are open."
        )
    return queued


def _sort_ids(
    connection: Connection, vault: Vault, bank: int, ids: Sequence[bytes], order: HitOrder
) -> list[bytes]:
    """Sort hits without keeping them in memory. Erased ones come last."""
    hits = (hit for batch in batched(ids) for hit in load_hits(connection, vault, bank, batch))
    keys = {hit.id: _SORT_KEYS[order](hit) for hit in hits}
    return sorted(keys, key=keys.__getitem__) + [hit_id for hit_id in ids if hit_id not in keys]


def _find_open_hit_id(connection: Connection, bank: int, prefix: str) -> bytes:
    if not _ID_PREFIX.fullmatch(prefix):
        raise bad_field_error("Identify each hit by at least 12 hex digits of its id.")
    first, last = (bytes.fromhex(prefix.ljust(2 * ID_BYTES, digit)) for digit in "0f")
    query = select(HITS.c.id, HITS.c.state).where(HITS.c.id.between(first, last), has_bank(bank))
    ids: list[bytes] = [row.id for row in connection.execute(query) if row.state == "open"]
    if len(ids) != 1:
        raise bad_field_error(f"Your bank has no open hit {prefix}. List the hits again.")
    return ids[0]


def _attach_cases(
    connection: Connection, vault: Vault, bank: int, hits: Sequence[Hit]
) -> list[QueuedHit]:
    """Return the hits with their oldest open cases. One whose alert is not filed yet is omitted."""
    alerts = find_open_alerts(connection, vault, bank, hits)
    return [
        QueuedHit(hit, alert.case_number, alert.id)
        for hit in hits
        for alert in alerts[hit.id][:1]
        if alert.case_number is not None
    ]
