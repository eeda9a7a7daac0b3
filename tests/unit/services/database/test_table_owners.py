"""Every table has an owning package, and the suite notices a write from any other."""

from fnmatch import fnmatchcase
from importlib import import_module
from importlib.util import find_spec

import pytest
from sqlalchemy import Column, Integer, MetaData, Table, create_engine, select

from tallystick.services.database.tables.ledger import define_generation_tables
from tallystick.services.sql.bulk_insert import insert_rows
from tallystick.services.sql.changes import Topic, change_rows
from tests.table_owners import EXCEPTIONS, SERVICES, fail_on_stray_writes, get_owner
from tests.tidy.repository import ROOT

WRITES = (
    "connection.execute(table.insert(), {'number': 1})",
    "connection.execute(table.update().values(number=2))",
    "connection.execute(table.delete())",
    "change_rows(connection, Topic.RECORDS, table.delete())",
    "insert_rows(connection, table, [(1,)])",
)


@pytest.fixture(scope="module")
def tables() -> set[Table]:
    """Return every table that shares its metadata with a module's constant, and a generation's."""
    schemas = {define_generation_tables(1).metadata}
    for path in (ROOT / "services").rglob("*.py"):
        if "migrations" not in path.parts and "Table(" in path.read_text("utf-8"):
            name = ".".join(("tallystick", *path.relative_to(ROOT).with_suffix("").parts))
            values = vars(import_module(name)).values()
            schemas.update(value.metadata for value in values if isinstance(value, Table))
    return {table for schema in schemas for table in schema.tables.values()}


def run_in_module(module: str, source: str, name: str, owner: str) -> None:
    """Execute a statement on a new table as if a module of the services did."""
    table = Table(name, MetaData(), Column("number", Integer), info={"owner": owner})
    helpers = {"change_rows": change_rows, "insert_rows": insert_rows, "Topic": Topic}
    engine = create_engine("sqlite://")
    with engine.begin() as connection:
        table.create(connection)
        scope = {"__name__": SERVICES + module, "connection": connection, "table": table}
        exec(source, scope | helpers | {"select": select})
    engine.dispose()


def test_every_table_names_an_existing_package_as_its_owner(tables):
    assert {"screening_stopped", "payments_1", "service_leases"} <= {table.name for table in tables}
    assert [table.name for table in tables if get_owner(table) is None] == []
    for owner in set(map(get_owner, tables)):
        assert find_spec(f"{SERVICES}{owner}").submodule_search_locations, owner


def test_every_exception_names_a_module_and_tables_of_another_owner(tables):
    for module, patterns, _ in EXCEPTIONS:
        assert find_spec(SERVICES + module), module
        for pattern in patterns:
            owners = {get_owner(table) for table in tables if fnmatchcase(table.name, pattern)}
            assert len(owners) == 1, pattern
            assert not module.startswith(f"{owners.pop()}."), pattern


@pytest.mark.parametrize("source", WRITES)
@pytest.mark.parametrize("module", ["iso.worker", "compliance.cases", "compliance.stopsign"])
def test_write_from_another_package_fails_the_test(stray_writes, module, source):
    run_in_module(module, source, "stopped", "compliance.stops")
    with pytest.raises(pytest.fail.Exception, match=f"{module} writes stopped, which compliance"):
        fail_on_stray_writes(stray_writes)


@pytest.mark.parametrize("source", WRITES)
def test_owner_and_its_subpackages_may_write(stray_writes, source):
    run_in_module("compliance.stops.store", source, "hits", "compliance")
    assert not stray_writes


def test_any_package_may_read(stray_writes):
    run_in_module("iso.worker", "connection.execute(select(table))", "hits", "compliance")
    assert not stray_writes


def test_exception_covers_only_its_tables(stray_writes):
    run_in_module("database.store.gateway_wakeups", WRITES[1], "iso_messages", "iso")
    assert not stray_writes
    run_in_module("database.store.gateway_wakeups", WRITES[1], "iso_answers", "iso")
    with pytest.raises(pytest.fail.Exception, match="writes iso_answers"):
        fail_on_stray_writes(stray_writes)
