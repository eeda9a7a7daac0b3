"""A request that adds a status to the outbox does not wait for the outbox's backlog."""

from tallystick.services.database.migration_runner import migrate
from tallystick.services.iso.delivery import outbox as outbox_module
from tallystick.services.iso.delivery.outbox import Outbox
from tallystick.services.iso.store.outbox_store import OutboxEntry, add_entries

BATCH, BACKLOG = 2, 7


async def load_names(entries):
    return {entry: entry.name.encode() for entry in entries}


async def test_new_entry_writes_one_batch_and_a_flush_writes_the_rest(
    database, tmp_path, monkeypatch
):
    monkeypatch.setattr(outbox_module, "BATCH_MAX", BATCH)
    await database.write(migrate)
    outbox, folder = Outbox(database, lambda: 1, tmp_path), tmp_path / "out"
    outbox.register("out", load_names)
    pages = [OutboxEntry("out", f"page-{number}", bytes(8)) for number in range(BACKLOG)]
    await database.write(add_entries, pages, 1)

    await outbox.add("out", lambda _: [OutboxEntry("out", "status", bytes(8))])
    assert len(list(folder.glob("*.xml"))) == BATCH
    await outbox.flush()
    assert len(list(folder.glob("*.xml"))) == BACKLOG + 1
