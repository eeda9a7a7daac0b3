"""Plaintext stored by earlier releases is encrypted at startup, and no trace of it remains in the
file.
"""

import pytest
from alembic import command
from sqlalchemy import text

from tallystick.common.errors import OperationalError
from tallystick.services.books.webhooks import subscriptions
from tallystick.services.database.migration_runner import migrate
from tallystick.services.database.store import notes, payment_references
from tallystick.services.database.visibility import Viewer
from tallystick.services.sql.connections import open_database

ALICE, BOB = b"a" * 20, b"b" * 20
BANK, APP = Viewer("token:bank-a", participant=2), Viewer("token:app", accounts=frozenset({ALICE}))
REFERENCE_COUNT = 6_000


def create_legacy_books(connection):
    """Create tables and rows as release 96f61fa wrote them."""

    def insert_row(table, **row):
        names = ", ".join(f'"{name}"' for name in row)
        values = ", ".join(f":{name}" for name in row)
        connection.execute(text(f'INSERT INTO "{table}" ({names}) VALUES ({values})'), row)

    with pytest.MonkeyPatch.context() as patch:
        upgrade = command.upgrade
        patch.setattr(command, "upgrade", lambda config, _: upgrade(config, "2"))
        migrate(connection)
    rows = [
        {
            "a": ALICE,
            "i": number.to_bytes(32, "big"),
            "t": f"Miete {number}",
            "f": f"miete {number}",
        }
        for number in range(REFERENCE_COUNT)
    ]
    columns = '"references" (account, id, text, folded, noted_ms)'
    connection.execute(text(f"INSERT INTO {columns} VALUES (:a, :i, :t, :f, 7)"), rows)
    for payment_id, note_text in ((None, "rief an: Erika"), (bytes(32), "asked twice")):
        insert_row(
            "notes",
            owner=2,
            account=BOB,
            id=payment_id,
            text=note_text,
            author="token:clerk",
            written_ms=8,
        )
    common_fields = {"account": None, "state": "active", "position": 9, "made_ms": 1, "held_ms": 0}
    viewer = subscriptions.serialize_viewer(BANK)
    insert_row(
        "webhooks",
        url="https://a/",
        secret="whsec_1",
        secret_before="whsec_0",
        viewer=viewer,
        **common_fields,
    )
    insert_row(
        "webhooks",
        url="https://b/",
        secret="whsec_2",
        viewer=subscriptions.serialize_viewer(APP),
        **common_fields,
    )


async def test_legacy_data_is_readable_after_encryption(database, vault):
    await database.write(create_legacy_books)
    assert await database.read(payment_references.has_plaintext_references)
    first_reference = {(ALICE, bytes(32)): "Miete 0"}
    assert (
        await database.read(payment_references.load_plaintext_references, list(first_reference))
        == first_reference
    )

    await database.write(migrate, vault)
    assert not await database.read(payment_references.has_plaintext_references)
    payment_keys = [(ALICE, number.to_bytes(32, "big")) for number in range(REFERENCE_COUNT)]
    references = await database.read(payment_references.load_references, vault, payment_keys)
    assert list(references.values()) == [f"Miete {number}" for number in range(REFERENCE_COUNT)]
    assert await database.read(
        payment_references.find_payments_by_reference, vault, "MIETE 4711"
    ) == [payment_keys[4711]]
    [note] = await database.read(notes.list_notes, vault, BANK, BOB, None)
    assert note == notes.Note("rief an: Erika", "token:clerk", 8)
    [webhook] = await database.read(subscriptions.list_webhooks, vault, BANK)
    assert (webhook.url, webhook.secrets, webhook.position) == (
        "https://a/",
        ("whsec_1", "whsec_0"),
        9,
    )
    assert [
        active.viewer
        for active in await database.write(subscriptions.load_active_webhooks, vault, 1)
    ] == [
        BANK,
        APP,
    ]
    added, _ = await database.write(
        subscriptions.create_webhook, vault, APP, "https://c/", None, 0, 1
    )
    assert added.number == 3
    await database.write(notes.add_note, vault, BANK, BOB, None, "one more", 9)


async def test_no_plaintext_remains_even_from_deleted_rows(tmp_path, vault):
    database = open_database(f"sqlite:///{tmp_path}/books.sqlite")
    await database.write(create_legacy_books)
    delete_statement = text("DELETE FROM \"references\" WHERE text LIKE 'Miete 1%'")
    await database.write(lambda connection: connection.execute(delete_statement) and None)
    plaintexts = [b"Miete", b"miete", b"Erika", b"token:clerk", b"whsec_", b"token:bank-a"]
    assert find_in_files(tmp_path, plaintexts) == plaintexts
    await database.write(migrate, vault)
    await database.purge_deleted_data()
    assert find_in_files(tmp_path, plaintexts) == []
    await database.close()
    assert find_in_files(tmp_path, plaintexts) == []


def find_in_files(directory, texts):
    """Return those of `texts` that occur in any file of the directory."""
    content = b"".join(path.read_bytes() for path in directory.iterdir() if path.is_file())
    return [needle for needle in texts if needle in content]


async def test_database_file_is_rewritten_only_once(tmp_path):
    """Rewriting a large file takes minutes."""
    database = open_database(f"sqlite:///{tmp_path}/books.sqlite")
    await database.write(migrate)
    await database.purge_deleted_data()

    def leave_free_pages(connection):
        connection.execute(text("CREATE TABLE gone AS SELECT randomblob(100000)"))
        connection.execute(text("DROP TABLE gone"))
        return connection.execute(text("PRAGMA freelist_count")).scalar()

    free_pages = await database.write(leave_free_pages)
    await database.purge_deleted_data()
    count_statement = text("PRAGMA freelist_count")
    assert (
        await database.read(lambda connection: connection.execute(count_statement).scalar())
        == free_pages
        > 20
    )
    await database.close()


async def test_migration_without_keys_leaves_plaintext_untouched(database):
    await database.write(create_legacy_books)
    with pytest.raises(OperationalError, match="key database is not open"):
        await database.write(migrate)
    assert await database.read(payment_references.has_plaintext_references)
