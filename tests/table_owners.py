"""Finds the statements that write a table from outside the package that owns it.

The writer is the nearest caller outside SQLAlchemy and the write helpers in `services.sql`. Tests,
scripts and migrations may write any table. SQL text, COPY and child processes are not checked.
"""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from fnmatch import fnmatchcase
from typing import Any, NamedTuple

import pytest
from sqlalchemy import Engine, Table, event

from tallystick.services.sql import bulk_insert

SERVICES = "tallystick.services."


class SharedWrite(NamedTuple):
    """Tables that a module may write although another package owns them."""

    module: str
    tables: tuple[str, ...]
    """Patterns of table names."""
    reason: str


EXCEPTIONS = (
    SharedWrite(
        "database.store.gateway_wakeups",
        ("iso_messages",),
        "A decision or an approval makes a message due, and sets no other column.",
    ),
    SharedWrite(
        "database.store.fraud_histories",
        ("fraud_histories", "fraud_history_heads", "fraud_files"),
        "An erasure must finish while the fraud service is stopped.",
    ),
    SharedWrite(
        "books.people.authorship",
        ("payees", "fraud_verdicts", "fraud_verdict_history"),
        "One rule pseudonymizes and erases the authors in the tables of two owners.",
    ),
    SharedWrite(
        "books.index.base_store",
        ("fraud_stretches",),
        "The transaction that fills a gap has its payments scored again.",
    ),
    SharedWrite(
        "database.blocks.block_ranges",
        ("records", "epochs"),
        "The encoding of stored blocks stays next to its decoding, which every service uses.",
    ),
    SharedWrite(
        "database.generations.table_generations",
        ("generations", "blocks_*", "accounts_*", "banks_*", "assets_*"),
        "Whichever service starts first creates the ledger tables with their genesis rows.",
    ),
    SharedWrite(
        "database.generations.address_index",
        ("keys_*",),
        "The genesis rows and the follower index spending keys in the same way.",
    ),
)


def get_owner(table: Table) -> str | None:
    """Return the package under `services` that a table or its metadata declares as the owner."""
    return table.info.get("owner") or table.metadata.info.get("owner")


def may_write(module: str, table: Table) -> bool:
    """Return whether a module may write a table. A reflected table has no owner."""
    owner = get_owner(table)
    is_caller_unknown = module == f"{SERVICES}sql.connections"  # it has queued a helper itself
    if owner is None or is_caller_unknown or not module.startswith("tallystick."):
        return True
    return f"{module}.".startswith(f"{SERVICES}{owner}.") or any(
        fnmatchcase(table.name, pattern)
        for exception in EXCEPTIONS
        if module == SERVICES + exception.module
        for pattern in exception.tables
    )


@contextmanager
def watch_writes() -> Iterator[set[str]]:
    """Collect a message for each stray write. An exception could be lost in a service's retries."""
    stray_writes: set[str] = set()
    insert_rows = bulk_insert._insert_sqlite_rows

    def check(table: Table) -> None:
        if not may_write(module := _find_writer(), table):
            stray_writes.add(f"{module} writes {table.name}, which {get_owner(table)} owns")

    def check_statement(_connection: Any, statement: Any, *_: Any) -> None:
        if getattr(statement, "is_dml", False) and isinstance(statement.table, Table):
            check(statement.table)

    def check_bulk_insert(connection: Any, table: Table, rows: Any) -> None:
        check(table)
        insert_rows(connection, table, rows)

    event.listen(Engine, "before_execute", check_statement)
    try:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(bulk_insert, "_insert_sqlite_rows", check_bulk_insert)
            yield stray_writes
    finally:
        event.remove(Engine, "before_execute", check_statement)


def fail_on_stray_writes(stray_writes: set[str]) -> None:
    """Fail the current test if there are any, and reset them for the next test."""
    if messages := sorted(stray_writes):
        stray_writes.clear()
        pytest.fail("; ".join(messages) + " (see services/database/DESIGN.md)", pytrace=False)


def _find_writer() -> str:
    helpers = "sqlalchemy.", f"{SERVICES}sql.bulk_insert", f"{SERVICES}sql.changes", __name__
    frame: Any = sys._getframe()
    while frame and (module := frame.f_globals.get("__name__", "")).startswith(helpers):
        frame = frame.f_back
    return module
