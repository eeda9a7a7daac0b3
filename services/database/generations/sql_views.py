"""Stable SQL views for analysts, independent of the layout of the underlying tables.

Accounts, ids and block hashes are hex, times are ISO 8601 in UTC, and amounts are integer minor
units next to the asset's decimal places. A view may gain columns at the end. Any other change
requires a new view (`v2_…`), and the old one is kept. The manual documents each view.
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from functools import lru_cache
from typing import Any, Final

from sqlalchemy import (
    Connection,
    Dialect,
    Select,
    and_,
    case,
    cast,
    func,
    inspect,
    literal,
    literal_column,
    select,
    text,
)
from sqlalchemy.types import BigInteger, DateTime, Float, String

from tallystick.network.proofs.pending_records import PendingState
from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.reason_codes import BY_NUMBER
from tallystick.network.wire.transactions.codec import KIND_BY_NUMBER
from tallystick.services.database.cursor import INDEX_BITS
from tallystick.services.database.markers import marker_condition
from tallystick.services.database.tables.ledger import Tables

ANALYST: Final = "analyst"
"""A PostgreSQL role with this name is granted read access to the views only, at the next
startup.
"""

Column = Any


def create_views(connection: Connection, tables: Tables) -> None:
    """Create or replace the analysts' SQL views so that they read from the given tables. This runs
    in the caller's transaction.
    """
    dialect = connection.dialect
    dialect_class: type = type(dialect)
    sql_by_view = _compile_views(tables, dialect_class)
    if dialect.name == "sqlite":
        for name, sql in sql_by_view.items():
            connection.exec_driver_sql(f"DROP VIEW IF EXISTS {name}")
            connection.exec_driver_sql(f"CREATE VIEW {name} AS {sql}")
        return
    for name, sql in sql_by_view.items():  # replace instead of dropping, to preserve grants
        connection.exec_driver_sql(f"CREATE OR REPLACE VIEW {name} AS {sql}")
    grant_analyst_access(connection)


@lru_cache(maxsize=4)
def _compile_views(tables: Tables, dialect_type: type[Dialect]) -> Mapping[str, str]:
    dialect = dialect_type()
    sql_by_view = {}
    for name, build_view in _VIEW_BUILDERS.items():
        query = build_view(tables, _DIALECT_FUNCTIONS[dialect.name])
        sql_by_view[name] = str(
            query.compile(dialect=dialect, compile_kwargs={"literal_binds": True})
        )
    return sql_by_view


def grant_analyst_access(connection: Connection) -> None:
    """Grant the `ANALYST` role read access to the views, if that role exists."""
    role_query = text("SELECT count(*) FROM pg_roles WHERE rolname = :name")
    if connection.dialect.name != "sqlite" and connection.scalar(role_query, {"name": ANALYST}):
        # Tables from an older release lack the newer views until they are rebuilt.
        views = sorted(_VIEW_BUILDERS.keys() & set(inspect(connection).get_view_names()))
        connection.exec_driver_sql(f"GRANT SELECT ON {', '.join(views)} TO {ANALYST}")


@dataclass(frozen=True, slots=True)
class _DialectFunctions:
    """SQL expressions that differ between SQLite and PostgreSQL."""

    to_hex: Callable[[Column], Column]
    """Formats bytes as hex."""
    to_iso_time: Callable[[Column], Column]
    """Formats a millisecond timestamp as ISO 8601."""


def _sqlite_time(milliseconds: Column) -> Column:
    return func.strftime("%Y-%m-%dT%H:%M:%fZ", milliseconds / literal_column("1000.0"), "unixepoch")


def _postgres_time(milliseconds: Column) -> Column:
    moment = func.to_timestamp(cast(milliseconds, Float) / literal_column("1000.0"))
    return func.to_char(
        func.timezone("UTC", moment, type_=DateTime), 'YYYY-MM-DD"T"HH24:MI:SS.MS"Z"'
    )


_DIALECT_FUNCTIONS: Final = {
    "sqlite": _DialectFunctions(
        lambda data: func.nullif(func.lower(func.hex(data)), ""), _sqlite_time
    ),
    "postgresql": _DialectFunctions(lambda data: func.encode(data, "hex"), _postgres_time),
}


def _build_blocks_view(tables: Tables, functions: _DialectFunctions) -> Select[Any]:
    blocks = tables.blocks.c
    return select(
        blocks.height,
        functions.to_iso_time(blocks.time_ms).label("time"),
        blocks.transactions,
        functions.to_hex(blocks.link).label("link"),
    )


def _build_accounts_view(tables: Tables, functions: _DialectFunctions) -> Select[Any]:
    accounts, banks = tables.accounts, tables.banks
    return select(
        functions.to_hex(accounts.c.account).label("account"),
        banks.c.name.label("bank"),
        accounts.c.serial,
        accounts.c.tier,
        _height_expression(accounts.c.opened).label("opened_height"),
    ).join_from(accounts, banks, banks.c.number == accounts.c.participant)


def _build_payments_view(tables: Tables, functions: _DialectFunctions) -> Select[Any]:
    payments, blocks, assets = tables.payments, tables.blocks, tables.assets
    payer = tables.accounts.alias("payer")
    payee = tables.accounts.alias("payee")
    payer_bank = tables.banks.alias("payer_bank")
    payee_bank = tables.banks.alias("payee_bank")
    kinds = ((number, kind.__name__) for number, kind in KIND_BY_NUMBER.items())
    reasons = ((number, reason.code) for number, reason in BY_NUMBER.items())
    statuses = ((int(status), status.name) for status in Status)
    return (
        select(
            _height_expression(payments.c.position).label("height"),
            _index_expression(payments.c.position).label("index_in_block"),
            functions.to_iso_time(blocks.c.time_ms).label("time"),
            _name_case_expression(payments.c.kind, kinds).label("kind"),
            functions.to_hex(payer.c.account).label("payer"),
            payer_bank.c.name.label("payer_bank"),
            functions.to_hex(payee.c.account).label("payee"),
            payee_bank.c.name.label("payee_bank"),
            assets.c.code.label("asset"),
            payments.c.amount_minor,
            assets.c.exponent,
            _name_case_expression(payments.c.status, statuses).label("status"),
            _name_case_expression(payments.c.reason, reasons).label("reason"),
            functions.to_hex(payments.c.id).label("id"),
            functions.to_hex(payments.c.request).label("request"),
            payments.c.leg,
            marker_condition(payments).label("is_marker"),
        )
        .join_from(payments, blocks, blocks.c.height == _height_expression(payments.c.position))
        .join(payer, payer.c.number == payments.c.payer)
        .outerjoin(payer_bank, payer_bank.c.number == payer.c.participant)
        .outerjoin(payee, payee.c.number == payments.c.payee)
        .outerjoin(payee_bank, payee_bank.c.number == payee.c.participant)
        .outerjoin(assets, assets.c.number == payments.c.asset)
    )


def _build_entries_view(tables: Tables, functions: _DialectFunctions) -> Select[Any]:
    entries = tables.entries
    accounts = tables.accounts
    assets = tables.assets
    blocks = tables.blocks
    counterparty = accounts.alias("other")
    payments = tables.payments
    marker_query = select(payments.c.position).where(
        payments.c.position == entries.c.position, marker_condition(payments)
    )
    return (
        select(
            functions.to_hex(accounts.c.account).label("account"),
            assets.c.code.label("asset"),
            _height_expression(entries.c.position).label("height"),
            _index_expression(entries.c.position).label("index_in_block"),
            functions.to_iso_time(blocks.c.time_ms).label("time"),
            functions.to_hex(counterparty.c.account).label("other"),
            entries.c.amount_minor.label("moved_minor"),
            entries.c.balance_minor,
            assets.c.exponent,
            entries.c.side.bitwise_rshift(1).label("leg"),
            and_(entries.c.amount_minor == 0, marker_query.exists()).label("is_marker"),
        )
        .join_from(accounts, entries, entries.c.account == accounts.c.number)
        .join(assets, assets.c.number == entries.c.asset)
        .join(blocks, blocks.c.height == _height_expression(entries.c.position))
        .outerjoin(counterparty, counterparty.c.number == entries.c.other)
    )


def _build_balances_view(tables: Tables, functions: _DialectFunctions) -> Select[Any]:
    """Build the balances view, which uses one index lookup per account and asset instead of a
    scan.
    """
    accounts, assets, entries = tables.accounts, tables.assets, tables.entries

    def last_entry_value(name: str) -> Column:
        return (
            select(entries.c[name])
            .where(entries.c.account == accounts.c.number, entries.c.asset == assets.c.number)
            .order_by(entries.c.position.desc(), entries.c.side.desc())
            .limit(literal_column("1"))
            .scalar_subquery()
        )

    waits = tables.waits.c
    reserved_total = select(cast(func.coalesce(func.sum(waits.amount_minor), 0), BigInteger)).where(
        waits.payer == accounts.c.number,
        waits.ended.is_(None),
        waits.asset == assets.c.number,
        waits.state != int(PendingState.QUEUED),
    )
    holdings = (
        select(
            functions.to_hex(accounts.c.account).label("account"),
            tables.banks.c.name.label("bank"),
            assets.c.code.label("asset"),
            last_entry_value("balance_minor").label("balance_minor"),
            assets.c.exponent,
            _height_expression(last_entry_value("position")).label("since_height"),
            reserved_total.scalar_subquery().label("reserved_minor"),
        )
        .join_from(accounts, tables.banks, tables.banks.c.number == accounts.c.participant)
        .join(assets, assets.c.exponent.is_not(None))
        .subquery("held")
    )
    return select(holdings).where(holdings.c.balance_minor.is_not(None))


def _build_pending_view(tables: Tables, functions: _DialectFunctions) -> Select[Any]:
    waits, assets = tables.waits, tables.assets
    payer = tables.accounts.alias("payer")
    payee = tables.accounts.alias("payee")
    states = ((int(state), state.name) for state in PendingState)
    return (
        select(
            _height_expression(waits.c.position).label("height"),
            _index_expression(waits.c.position).label("index_in_block"),
            waits.c.leg,
            _name_case_expression(waits.c.state, states).label("waiting_for"),
            functions.to_hex(payer.c.account).label("payer"),
            functions.to_hex(payee.c.account).label("payee"),
            assets.c.code.label("asset"),
            waits.c.amount_minor,
            assets.c.exponent,
            functions.to_iso_time(waits.c.until_ms).label("deadline"),
            functions.to_hex(waits.c.digest).label("digest"),
        )
        .join_from(waits, payer, payer.c.number == waits.c.payer)
        .join(payee, payee.c.number == waits.c.payee)
        .join(assets, assets.c.number == waits.c.asset)
        .where(waits.c.ended.is_(None))
    )


def _height_expression(position: Column) -> Column:
    return position.bitwise_rshift(INDEX_BITS)


def _index_expression(position: Column) -> Column:
    return position.bitwise_and(literal((1 << INDEX_BITS) - 1))


def _name_case_expression(column: Column, names: Iterable[tuple[int, str]]) -> Column:
    """Return a CASE expression that maps a column's numbers to names, and unknown numbers to
    NULL.
    """
    return case(*((column == number, cast(literal(name), String)) for number, name in names))


_VIEW_BUILDERS: Final = {
    "v1_blocks": _build_blocks_view,
    "v1_accounts": _build_accounts_view,
    "v1_payments": _build_payments_view,
    "v1_entries": _build_entries_view,
    "v1_balances": _build_balances_view,
    "v1_pending": _build_pending_view,
}
