"""Keeps a restore from weakening sanctions screening.

An older backup lacks later listings and later hits, and may have a hit as cleared that was
confirmed since. The fraud service would then attest such payments as clear. All three are therefore
copied from the store that is being replaced, if it is still readable.

That store may be lost, or may itself be the result of an interrupted restore. So no list counts as
current until it has been imported again.
"""

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from sqlalchemy import Connection, Select, Table, insert, inspect, select, update

from tallystick.services.books.store.alert_tables import ALERTS
from tallystick.services.books.store.alerts import AlertSource
from tallystick.services.books.store.screening_lists import (
    ListVersion,
    content_of,
    list_versions,
    put_list,
    require_imports,
)
from tallystick.services.books.store.screening_tables import BLOCKED, HITS, LISTS
from tallystick.services.personal_data.vault import Vault

_Rows = Sequence[Mapping[str, Any]]


class ScreeningState(NamedTuple):
    """What makes screening stop a payment."""

    lists: tuple[tuple[ListVersion, bytes], ...] = ()
    """The lists in force, each with its content."""
    hits: _Rows = ()
    blocked: _Rows = ()
    alerts: _Rows = ()
    """The sanctions alerts, without their own number and that of their case."""


class KeptScreening(NamedTuple):
    """What a restore kept from the replaced store."""

    lists: int = 0
    hits: int = 0
    """The number of cleared hits that stay confirmed."""
    is_screening: bool = False
    """Whether the restored store has a list in force."""
    reopened: int = 0
    """The number of hits that the backup did not have."""


def read_screening(connection: Connection) -> ScreeningState:
    """Return a store's lists in force and its hits. An earlier release's store has none."""
    if not inspect(connection).has_table(LISTS.name):
        return ScreeningState()
    lists = ((each, content_of(connection, each) or b"") for each in list_versions(connection))

    def rows(query: Select[Any]) -> _Rows:
        return [row._asdict() for row in connection.execute(query)]

    columns = (each for each in ALERTS.c if each.name not in ("number", "case_number"))
    alerts = (
        select(*columns).filter_by(source=AlertSource.SANCTIONS.value).order_by(ALERTS.c.number)
    )
    return ScreeningState(tuple(lists), rows(select(HITS)), rows(select(BLOCKED)), rows(alerts))


def keep_screening(connection: Connection, vault: Vault, replaced: ScreeningState) -> KeptScreening:
    """Apply to a restored store the lists, hits and confirmations that are newer than its own.

    A hit that the backup has as open stays open, so that its case records the decision again.
    """
    changed_ms = {
        (each.bank, each.name): max(each.imported_ms, each.checked_ms, each.ended_ms or 0)
        for each in list_versions(connection, ended=True)  # a list's last version comes last
    }
    lists = hits = 0
    for version, content in replaced.lists:
        latest_ms = max(version.imported_ms, version.checked_ms)
        if latest_ms > changed_ms.get((version.bank, version.name), -1):
            put_list(connection, version, content)
            lists += 1
    require_imports(connection)
    for hit in (each for each in replaced.hits if each["state"] == "confirmed"):
        cleared = update(HITS).filter_by(id=hit["id"], state="cleared")
        earlier = cleared.where(HITS.c.decided_ms <= hit["decided_ms"])
        hits += connection.execute(
            earlier.values(state="confirmed", decided_ms=hit["decided_ms"])
        ).rowcount
    reopened = _reopen_later_hits(connection, vault, replaced)
    return KeptScreening(lists, hits, bool(list_versions(connection)), reopened)


def _reopen_later_hits(connection: Connection, vault: Vault, replaced: ScreeningState) -> int:
    """Add the hits that the backup lacks as open, with their alerts, and return their number.

    Rescreening cannot find them again if their directory entries are newer than the backup too.
    Rows whose encryption keys are lost or erased are left out.
    """
    living = vault.living(each["person"] for each in (*replaced.hits, *replaced.alerts))
    undecided = {"state": "open", "decided_ms": None}
    hits = [{**each, **undecided} for each in replaced.hits if each["person"] in living]
    added = _add_missing(connection, HITS, ("id",), hits)
    ids = {each["id"] for each in hits}
    blocked = [each for each in replaced.blocked if each["hit"] in ids]
    _add_missing(connection, BLOCKED, ("hit", "digest"), blocked)
    alerts = [each for each in replaced.alerts if each["person"] in living]
    _add_missing(connection, ALERTS, ("key",), alerts)
    return added


def _add_missing(connection: Connection, table: Table, key: Sequence[str], rows: _Rows) -> int:
    """Insert the rows whose `key` columns are new, and return their number."""
    if not rows:
        return 0
    known = set(map(tuple, connection.execute(select(*(table.c[name] for name in key)))))
    missing = [each for each in rows if tuple(each[name] for name in key) not in known]
    if missing:
        connection.execute(insert(table), missing)
    return len(missing)
