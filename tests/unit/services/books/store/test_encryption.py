"""Plaintext stored by earlier releases is encrypted at startup, and no trace of it remains in the
file.
"""

import pytest
from alembic import command
from sqlalchemy import text

from tallystick.network.wire.errors import OperationalError
from tallystick.services.books.database import open_database
from tallystick.services.books.store import migration_runner, notes, payment_references
from tallystick.services.books.store.migration_runner import migrate
from tallystick.services.books.visibility import Viewer
from tallystick.services.books.webhooks import subscriptions

ALICE, BOB = b"a" * 20, b"b" * 20
BANK, APP = Viewer("token:bank-a", participant=2), Viewer("token:app", accounts=frozenset({ALICE}))
MANY = 6_000


def old_books(connection):
    """Create tables and rows as release 96f61fa wrote them."""

    def write(table, **row):
        names = ", ".join(f'"{name}"' for name in row)
        values = ", ".join(f":{name}" for name in row)
        connection.execute(text(f'INSERT INTO "{table}" ({names}) VALUES ({values})'), row)

    with pytest.MonkeyPatch.context() as patch:
        upgrade = command.upgrade
        patch.setattr(migration_runner.command, "upgrade", lambda config, _: upgrade(config, "2"))
        migrate(connection)
    rows = [
        {
            "a": ALICE,
            "i": number.to_bytes(32, "big"),
            "t": f"Miete {number}",
            "f": f"miete {number}",
        }
        for number in range(MANY)
    ]
    columns = '"references" (account, id, text, folded, noted_ms)'
    connection.execute(text(f"INSERT INTO {columns} VALUES (:a, :i, :t, :f, 7)"), rows)
    for at, said in ((None, "rief an: Erika"), (bytes(32), "asked twice")):
        write("notes", owner=2, account=BOB, id=at, text=said, author="token:clerk", written_ms=8)
    common = {"account": None, "state": "active", "position": 9, "made_ms": 1, "held_ms": 0}
    viewer = subscriptions.serialize_viewer(BANK)
    write(
        "webhooks",
        url="https://a/",
        secret="whsec_1",
        secret_before="whsec_0",
        viewer=viewer,
        **common,
    )
    write(
        "webhooks",
        url="https://b/",
        secret="whsec_2",
        viewer=subscriptions.serialize_viewer(APP),
        **common,
    )


async def test_what_earlier_releases_kept_is_there_and_found_as_before(database, vault):
    await database.write(old_books)
    assert await database.read(payment_references.are_plain)
    first = {(ALICE, bytes(32)): "Miete 0"}
    assert await database.read(payment_references.plain_of, list(first)) == first

    await database.write(migrate, vault)
    assert not await database.read(payment_references.are_plain)
    names = [(ALICE, number.to_bytes(32, "big")) for number in range(MANY)]
    found = await database.read(payment_references.of, vault, names)
    assert list(found.values()) == [f"Miete {number}" for number in range(MANY)]
    assert await database.read(payment_references.named, vault, "MIETE 4711") == [names[4711]]
    [note] = await database.read(notes.notes_for, vault, BANK, BOB, None)
    assert note == notes.Note("rief an: Erika", "token:clerk", 8)
    [hook] = await database.read(subscriptions.of, vault, BANK)
    assert (hook.url, hook.secrets, hook.position) == ("https://a/", ("whsec_1", "whsec_0"), 9)
    assert [
        each.viewer for each in await database.write(subscriptions.lease_webhooks, vault, 1, 2)
    ] == [
        BANK,
        APP,
    ]
    added = await database.write(subscriptions.add, vault, APP, "https://c/", None, 0, 1)
    assert added.number == 3
    await database.write(notes.write, vault, BANK, BOB, None, "one more", 9)


async def test_no_plain_text_stays_in_a_file_not_even_a_deleted_one(tmp_path, vault):
    database = open_database(f"sqlite:///{tmp_path}/books.sqlite")
    await database.write(old_books)
    deleted = text("DELETE FROM \"references\" WHERE text LIKE 'Miete 1%'")
    await database.write(lambda connection: connection.execute(deleted) and None)
    plain = [b"Miete", b"miete", b"Erika", b"token:clerk", b"whsec_", b"token:bank-a"]
    assert held(tmp_path, plain) == plain
    await database.write(migrate, vault)
    await database.sweep()
    assert held(tmp_path, plain) == []
    await database.close()
    assert held(tmp_path, plain) == []


def held(folder, texts):
    """Return those of `texts` that occur in any file of the directory."""
    content = b"".join(path.read_bytes() for path in folder.iterdir() if path.is_file())
    return [each for each in texts if each in content]


async def test_a_file_is_written_anew_once(tmp_path):
    """Rewriting a large file takes minutes."""
    database = open_database(f"sqlite:///{tmp_path}/books.sqlite")
    await database.write(migrate)
    await database.sweep()

    def leave_free_pages(connection):
        connection.execute(text("CREATE TABLE gone AS SELECT randomblob(100000)"))
        connection.execute(text("DROP TABLE gone"))
        return connection.execute(text("PRAGMA freelist_count")).scalar()

    free = await database.write(leave_free_pages)
    await database.sweep()
    count = text("PRAGMA freelist_count")
    assert await database.read(lambda connection: connection.execute(count).scalar()) == free > 20
    await database.close()


async def test_plain_texts_are_never_sealed_without_keys(database):
    await database.write(old_books)
    with pytest.raises(OperationalError, match="key database is not open"):
        await database.write(migrate)
    assert await database.read(payment_references.are_plain)
