"""Keeps a restore from weakening sanctions screening.

An older backup lacks later listings, and may have a hit as cleared that was confirmed since. The
fraud service would then attest such payments as clear. Both are therefore copied from the store
that is being replaced, if it is still readable.
"""

from typing import NamedTuple

from sqlalchemy import Connection, inspect, select, update

from tallystick.services.books.store.screening_lists import (
    ListVersion,
    content_of,
    list_versions,
    put_list,
)
from tallystick.services.books.store.screening_tables import HITS, LISTS


class ScreeningState(NamedTuple):
    """What makes screening stop a payment."""

    lists: tuple[tuple[ListVersion, bytes], ...] = ()
    """The lists in force, each with its content."""
    confirmed: tuple[tuple[bytes, int], ...] = ()
    """The id of each confirmed hit, and the time of that decision."""


class KeptScreening(NamedTuple):
    """What a restore kept from the replaced store."""

    lists: int = 0
    hits: int = 0
    is_screening: bool = False
    """Whether the restored store has a list in force."""


def read_screening(connection: Connection) -> ScreeningState:
    """Return a store's lists in force and confirmed hits. An earlier release's store has none."""
    if not inspect(connection).has_table(LISTS.name):
        return ScreeningState()
    lists = ((each, content_of(connection, each) or b"") for each in list_versions(connection))
    confirmed = select(HITS.c.id, HITS.c.decided_ms).filter_by(state="confirmed")
    hits = ((row.id, row.decided_ms) for row in connection.execute(confirmed).all())
    return ScreeningState(tuple(lists), tuple(hits))


def keep_screening(connection: Connection, replaced: ScreeningState) -> KeptScreening:
    """Apply to a restored store the lists and confirmations that are newer than its own.

    A hit that the backup has as open stays open, so that its case records the decision again.
    """
    changed_ms = {
        (each.bank, each.name): max(each.checked_ms, each.ended_ms or 0)
        for each in list_versions(connection, ended=True)  # a list's last version comes last
    }
    lists = hits = 0
    for version, content in replaced.lists:
        if version.checked_ms > changed_ms.get((version.bank, version.name), -1):
            put_list(connection, version, content)
            lists += 1
    for id_, decided_ms in replaced.confirmed:
        cleared = update(HITS).filter_by(id=id_, state="cleared")
        earlier = cleared.where(HITS.c.decided_ms <= decided_ms)
        hits += connection.execute(
            earlier.values(state="confirmed", decided_ms=decided_ms)
        ).rowcount
    return KeptScreening(lists, hits, bool(list_versions(connection)))
