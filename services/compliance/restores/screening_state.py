"""Keeps a restore from weakening sanctions screening.

An older backup lacks later listings and later hits, and may have a hit as cleared that was
confirmed since. The fraud service would then attest such payments as clear. All three are therefore
copied from the store that is being replaced, if it is still readable. So are the stopped payments,
or one that has been delivered could still be returned.

That store may be lost, or may itself be the result of an interrupted restore. So every restore
also reopens the decisions that let money move (`compliance.restores.reopening`).
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from msgspec import DecodeError
from sqlalchemy import Connection, Table, delete, insert, inspect, select, update

from tallystick.common.clock import unix_ms
from tallystick.services.compliance.alerts import AlertSource
from tallystick.services.compliance.restores.reopening import reopen_decisions
from tallystick.services.compliance.screening.hits import ANY_ACCOUNT, update_hit
from tallystick.services.compliance.screening.lists import (
    ListVersion,
    activate_list,
    list_versions,
    load_list_content,
)
from tallystick.services.compliance.screening.policy import Policy
from tallystick.services.compliance.screening.signed_log import read_policy
from tallystick.services.compliance.stops import store as stops
from tallystick.services.database.tables.alerts import ALERTS
from tallystick.services.database.tables.screening import (
    BLOCKED,
    HITS,
    LISTS,
    LOG,
    STOPPED,
)
from tallystick.services.personal_data.vault import Vault
from tallystick.services.sql.batches import batched
from tallystick.services.sql.row_spool import RowSpool

_Rows = Iterable[Mapping[str, Any]]


class ScreeningState(NamedTuple):
    """What makes screening stop a payment."""

    lists: tuple[tuple[ListVersion, bytes], ...] = ()
    """The lists in force, each with its content."""
    hits: _Rows = ()
    blocked: _Rows = ()
    alerts: _Rows = ()
    """The sanctions alerts, without their own number and that of their case."""
    stopped: _Rows = ()
    log: _Rows = ()


class PreservedScreening(NamedTuple):
    """What a restore kept from the replaced store."""

    lists: int = 0
    hits: int = 0
    """The number of cleared hits that stay confirmed."""
    is_screening: bool = False
    """Whether the restored store has a list in force."""
    reopened: int = 0
    """The number of hits that the backup did not have."""


def read_lists_and_hits(connection: Connection) -> ScreeningState:
    """Return a store's lists in force and its hits. An earlier release's store has none."""
    if not inspect(connection).has_table(LISTS.name):
        return ScreeningState()
    lists = (
        (version, load_list_content(connection, version) or b"")
        for version in list_versions(connection)
    )

    def fetch_table(table: Table) -> _Rows:
        if not inspect(connection).has_table(table.name):
            return ()
        names = {column["name"] for column in inspect(connection).get_columns(table.name)}
        query = select(*(column for column in table.c if column.name in names))
        return RowSpool(connection, query.order_by(*table.primary_key))

    alert_columns = (column for column in ALERTS.c if column.name not in ("number", "case_number"))
    alerts_query = (
        select(*alert_columns)
        .filter_by(source=AlertSource.SANCTIONS.value)
        .order_by(ALERTS.c.number)
    )
    has_stops = inspect(connection).has_table(STOPPED.name)
    return ScreeningState(
        tuple(lists),
        fetch_table(HITS),
        fetch_table(BLOCKED),
        RowSpool(connection, alerts_query),
        RowSpool(connection, stops.select_for_restore(connection)) if has_stops else (),
        fetch_table(LOG),
    )


def merge_screening_state(
    connection: Connection, vault: Vault, old_state: ScreeningState
) -> PreservedScreening:
    """Apply to a restored store the lists, hits and confirmations that are newer than its own.

    A hit that the backup has as open stays open, so that its case records the decision again.
    """
    changed_ms_by_list = {
        (row.bank, row.name): max(row.imported_ms, row.checked_ms, row.ended_ms or 0)
        for row in list_versions(connection, ended=True)  # a list's last version comes last
    }
    list_count = hit_count = 0
    for version, content in old_state.lists:
        latest_ms = max(version.imported_ms, version.checked_ms)
        if latest_ms > changed_ms_by_list.get((version.bank, version.name), -1):
            activate_list(connection, version, content)
            list_count += 1
    confirmed_hits = (hit for hit in old_state.hits if hit["state"] == "confirmed")
    for hit in confirmed_hits:
        cleared_hit = update(HITS).filter_by(id=hit["id"], state="cleared")
        cleared_earlier = cleared_hit.where(HITS.c.decided_ms <= hit["decided_ms"])
        confirmation = cleared_earlier.values(state="confirmed", decided_ms=hit["decided_ms"])
        hit_count += connection.execute(confirmation).rowcount
        # The ledger keeps the freeze, so clearing the hit later must still lift it.
        if (freeze_state := hit.get("freeze_state")) in ("due", "done"):
            uncleared_hit = update(HITS).filter_by(id=hit["id"]).where(HITS.c.state != "cleared")
            connection.execute(uncleared_hit.values(freeze_state=freeze_state))
    _keep_account_stops(connection, old_state.hits)
    _keep_later_logs(connection, old_state.log)
    reopened_count = _reopen_later_hits(connection, vault, old_state)
    for batch in batched(old_state.stopped):
        stops.merge_payments(connection, batch)
    reopen_decisions(connection, vault, unix_ms())
    return PreservedScreening(
        list_count, hit_count, bool(list_versions(connection)), reopened_count
    )


def _keep_account_stops(connection: Connection, hits: _Rows) -> None:
    """Keep the freezes and stops that the backup's hits have caused at the gateway since."""
    for hit in hits:
        if hit["state"] != "cleared" and hit["account"] == ANY_ACCOUNT:
            update_hit(connection, hit["id"], account=ANY_ACCOUNT)
        if hit["state"] != "cleared" and hit.get("stops_debtor"):
            update_hit(connection, hit["id"], stops_debtor=True)


def _keep_later_logs(connection: Connection, rows: _Rows) -> None:
    """Keep each bank's signed log unless it is invalid, or the backup's goes further."""
    for bank in {row["bank"] for row in rows}:
        policy, restored = Policy(), read_policy(connection, bank)
        with suppress(ValueError, DecodeError):
            for row in (row for row in rows if row["bank"] == bank):
                policy.append(row["content"])
            if not policy.pins.keys() < restored.pins.keys():
                connection.execute(delete(LOG).filter_by(bank=bank))
                for batch in batched(row for row in rows if row["bank"] == bank):
                    connection.execute(insert(LOG), batch)


def _reopen_later_hits(connection: Connection, vault: Vault, old_state: ScreeningState) -> int:
    """Add the hits that the backup lacks as open, with their alerts, and return their number.

    Rescreening cannot find them again if their directory entries are newer than the backup too.
    Rows whose encryption keys are lost or erased are left out.
    """
    reset_fields = {"state": "open", "decided_ms": None, "first_approver": None, "is_dormant": None}
    hits = ({**hit, **reset_fields} for hit in _omit_erased_rows(vault, old_state.hits))
    added_count = _insert_missing_rows(connection, HITS, ("id",), hits)
    for batch in batched(old_state.blocked):
        stops.merge_links(connection, batch)
    _insert_missing_rows(connection, ALERTS, ("key",), _omit_erased_rows(vault, old_state.alerts))
    return added_count


def _omit_erased_rows(vault: Vault, rows: _Rows) -> Iterator[Mapping[str, Any]]:
    for batch in batched(rows):
        unerased_people = vault.filter_not_erased(row["person"] for row in batch)
        yield from (row for row in batch if row["person"] in unerased_people)


def _insert_missing_rows(
    connection: Connection, table: Table, key_columns: Sequence[str], rows: _Rows
) -> int:
    """Insert the rows whose `key_columns` are new, and return their number. The first of those
    columns must have an index.
    """
    query, count = select(*(table.c[name] for name in key_columns)), 0
    for batch in batched(rows):
        missing = {tuple(row[name] for name in key_columns): row for row in batch}
        is_candidate = table.c[key_columns[0]].in_({key[0] for key in missing})
        for existing in connection.execute(query.where(is_candidate)):
            missing.pop(tuple(existing), None)
        if missing:
            connection.execute(insert(table), list(missing.values()))
        count += len(missing)
    return count
