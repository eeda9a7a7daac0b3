"""The upgrade plan names every rejection that the hub has not taken, and nothing else."""

from contextlib import closing

import pytest
from sqlalchemy import insert

from tallystick.common.errors import OperationalError
from tallystick.deploy.upgrade.confirmation import confirm_upgrade
from tallystick.deploy.upgrade.consequences import UpgradePlan
from tallystick.deploy.upgrade.unread_rejections import list_unread_rejections
from tallystick.services.database.migration_runner import has_pending_migrations
from tallystick.services.database.read_snapshot import Books
from tallystick.services.database.tables.gateway import ANSWERS, MESSAGES
from tallystick.services.iso.store.outbox_store import OutboxEntry, add_entries
from tallystick.services.iso.store.stored_messages import ANSWER_PURPOSE
from tallystick.services.sql.connections import open_database
from tests.books.keys import create_vault
from tests.books.ledgers import FakeLedger
from tests.books.released_schemas import PREVIOUS_HEADS, create_schema

REJECTED, SETTLED = b"<TxSts>RJCT</TxSts>", b"<TxSts>ACSC</TxSts><Ustrd>RJCT</Ustrd>"


@pytest.fixture
async def database(tmp_path):
    database = open_database(f"sqlite:///{tmp_path}/books.sqlite")
    yield database
    await database.close()


@pytest.fixture
def vault(tmp_path):
    with closing(create_vault(tmp_path)) as vault:
        yield vault


def store_response(connection, vault, name, status, content, is_taken=False):
    person = vault.get_or_create_person(f"user:{name}")
    message = {"file": 1, "name": "pacs.008", "state": 3, "came_ms": 1, "sealed": b""}
    statement = insert(MESSAGES).values(key=name.encode(), people=person, **message)
    number = connection.scalar(statement.returning(MESSAGES.c.number))
    sealed = vault.encrypt([person], content, ANSWER_PURPOSE)
    answer = {"id": name, "status": status, "sealed": sealed, "made_ms": 1, "staged": 0}
    connection.execute(insert(ANSWERS).values(message=number, **answer))
    if not is_taken:
        add_entries(connection, [OutboxEntry("out", name, number.to_bytes(8))], 1)
    return person


async def test_outbox_rejections_are_listed_by_their_content(database, vault, tmp_path):
    def fill(connection):
        create_schema(connection, PREVIOUS_HEADS)
        store_response(connection, vault, "payment", "RJCT", REJECTED)
        store_response(connection, vault, "inquiry", "STAT", REJECTED)
        store_response(connection, vault, "taken", "RJCT", REJECTED, is_taken=True)
        person = store_response(connection, vault, "settled", "ACSC", SETTLED)
        sealed = vault.encrypt([person], b"<GrpSts>RJCT</GrpSts>", ANSWER_PURPOSE)
        add_entries(connection, [OutboxEntry("out", "file", person, sealed)], 1)
        return store_response(connection, vault, "erased", "RJCT", REJECTED)

    vault.erase(await database.write(fill))
    ids = await database.read(list_unread_rejections, vault, tmp_path)
    assert ids == ["out/file", "out/inquiry", "out/payment"]


async def test_gateway_without_an_outbox_has_its_rejections_in_its_folder(
    database, vault, tmp_path
):
    await database.write(create_schema, ["iso"])
    (tmp_path / "out/.staged").mkdir(parents=True)
    for name, content in ("published", REJECTED), (".staged/staged", REJECTED), ("paid", SETTLED):
        (tmp_path / f"out/{name}.xml").write_bytes(content)
    ids = await database.read(list_unread_rejections, vault, tmp_path)
    assert ids == ["out/published", "out/staged"]


async def test_rejection_that_the_plan_lacks_prevents_the_migration(database, vault, tmp_path):
    await database.write(create_schema, PREVIOUS_HEADS)
    plan = UpgradePlan([], ["out/taken-since"], [], tmp_path)
    await database.write(store_response, vault, "late", "RJCT", REJECTED)
    with pytest.raises(OperationalError, match="further rejections"):
        await confirm_upgrade(Books(database, FakeLedger().genesis, vault=vault), plan)
    assert await database.write(has_pending_migrations)
