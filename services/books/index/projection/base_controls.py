"""Makes the current controls, calendars and protocol level equal to those of a base state.

A version that did not change in the gap keeps its row, and with it the transaction that set it.
"""

from collections.abc import Iterator, Sequence
from typing import Any, Final

import msgspec
from sqlalchemy import Connection, Table, delete, func, select, update

from tallystick.contracts.protocol_levels import LEVEL, LEVEL_KEY
from tallystick.network.proofs import control_records as records
from tallystick.network.proofs.base_state import ACCOUNT_PREFIXES, BaseState
from tallystick.network.proofs.business_calendar import CALENDAR, CALENDAR_RECORD
from tallystick.network.proofs.governance_records import ROLE
from tallystick.network.proofs.state_records import find_record_owner_bank
from tallystick.network.wire.transactions import NO_ACCOUNT, Payment, Restrict
from tallystick.network.wire.transactions.codec import NUMBER_BY_KIND
from tallystick.services.books.index.projection.calendars import store_calendar
from tallystick.services.books.index.projection.writer_cache import WriterCache
from tallystick.services.database.queries.business_dates import load_calendar
from tallystick.services.database.tables.controls import NO_ROWS
from tallystick.services.sql.bulk_insert import Row, build_row, insert_row, insert_rows

_Row = dict[str, Any]
_HISTORY_COLUMNS: Final = ("flags_before", "rows_before", "kind", "actor")
"""The columns that describe how a version came about, and not what is in force."""


def write_base_controls(
    connection: Connection, cache: WriterCache, state: BaseState, position: int, time_ms: int
) -> None:
    """Write what differs from the tables, at `position` and the following ones."""
    tables = cache.tables.controls
    stale_links = {
        row.account: row.customer for row in connection.execute(select(tables.customers))
    }
    role_rows = connection.execute(select(tables.bank_roles).order_by(tables.bank_roles.c.position))
    holders = {(row.bank, row.role): row.holder for row in role_rows}
    restrictions: list[_Row] = []
    limit_sets: list[_Row] = []
    links: list[Row] = []
    for key, value, bank in _iter_shard_records(state, cache):
        name = key.partition(b"/")[2][
            0 if bank is None or key.startswith(records.CONTROLS) else 4 :
        ]
        if key.startswith((records.CONTROLS, records.CUSTOMER)):
            record = records.CONTROLS_RECORD.decode_trusted(value)
            restrictions += [_build_restriction(bank, name, item) for item in record.restrictions]
            limit_sets += [_build_set(bank, name, code, 0, item) for code, item in record.limits]
            if stale_links.get(name) == record.customer:
                del stale_links[name]
            elif record.customer:
                link = {"account": name, "bank": bank, "customer": record.customer}
                links.append(build_row(tables.customers, **link, position=position))
        elif key.startswith(records.BLOCKED_AMOUNT):
            blocks = records.BLOCKED_AMOUNT_RECORD.decode_trusted(value).restrictions
            restrictions += [_build_restriction(bank, key[-20:], item) for item in blocks]
        elif key.startswith((records.NETWORK_LIMITS, records.BANK_LIMITS)):
            for tier, item in enumerate(records.POLICY_RECORD.decode_trusted(value).tiers):
                limit_sets += [_build_set(bank, None, name.decode(), tier, item)] if item else []
        elif key.startswith(records.BANK_ROLE):
            holder = ROLE.decode_trusted(value).holder
            new_holder = None if holder == NO_ACCOUNT else holder
            if holders.get((bank, name.decode())) != new_holder:
                role = {"bank": bank, "role": name.decode(), "holder": new_holder}
                insert_row(connection, tables.bank_roles, **role, position=position)
        elif key.startswith(CALENDAR):
            calendar, queues = CALENDAR_RECORD.decode_trusted(value), cache.tables.queues
            if calendar != load_calendar(connection, queues, name.decode(), position):
                store_calendar(connection, queues, name.decode(), calendar, position, time_ms)
        elif key == LEVEL_KEY:
            level = LEVEL.decode_trusted(value).level
            if level != connection.scalar(select(func.max(tables.upgrades.c.level))):
                insert_row(connection, tables.upgrades, position=position, level=level)
    for account in stale_links.keys() & state.accounts.keys():
        connection.execute(delete(tables.customers).filter_by(account=account))
    insert_rows(connection, tables.customers, links)
    _replace_versions(connection, tables.restrictions, restrictions, position)
    _replace_versions(connection, tables.limit_sets, limit_sets, position)
    thresholds = [
        build_row(tables.grants, account=id_, position=position, threshold=account.threshold)
        for id_, account in state.accounts.items()
        if account.threshold > 1
    ]
    insert_rows(connection, tables.grants, thresholds)


def _iter_shard_records(
    state: BaseState, cache: WriterCache
) -> Iterator[tuple[bytes, bytes, int | None]]:
    """Yield the network's records and those of the shard's banks, each with its bank."""
    for key, value in state.records.items():
        is_account = key.startswith(ACCOUNT_PREFIXES)
        bank = state.accounts[key[-20:]].bank if is_account else find_record_owner_bank(key)
        if bank is None or cache.shard is None or bank in cache.shard:
            yield key, value, bank


def _build_restriction(bank: int | None, subject: bytes, item: records.Restriction) -> _Row:
    row = msgspec.structs.asdict(item) | {"bank": bank, "subject": subject, "flags_before": 0}
    del row["height"]
    actor = row.pop("account")  # empty if a screening hit created the restriction
    return row | {"kind": NUMBER_BY_KIND[Restrict if actor else Payment], "actor": actor or subject}


def _build_set(
    bank: int | None, account: bytes | None, asset: str, tier: int, item: records.StoredLimitSet
) -> _Row:
    owner = {"bank": bank, "account": account, "asset": asset, "tier": tier}
    rows = msgspec.msgpack.encode(item.rows)
    return owner | {"limit_rows": rows, "rows_before": NO_ROWS, "actor": item.account}


def _replace_versions(
    connection: Connection, table: Table, rows: Sequence[_Row], position: int
) -> None:
    """End the current versions that are not among `rows`, and add the missing ones."""
    ignored = {"position", "step", "ended", *_HISTORY_COLUMNS}
    names = [name for name in table.c.keys() if name not in ignored]  # noqa: SIM118  # not a dict
    missing = {tuple(row[name] for name in names): row for row in rows}
    for current in (
        connection.execute(select(table).where(table.c.ended.is_(None))).mappings().all()
    ):
        if missing.pop(tuple(current[name] for name in names), None) is None:
            version = update(table).filter_by(position=current["position"], step=current["step"])
            connection.execute(version.values(ended=position))
    # A step has 15 bits, so a position holds a limited number of versions.
    new_rows = [
        row | {"position": position + number // 100, "step": number % 100}
        for number, row in enumerate(missing.values())
    ]
    if new_rows:
        connection.execute(table.insert(), new_rows)
