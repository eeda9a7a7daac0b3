"""Test helpers that create a database of data subjects' keys in a separate file."""

from pathlib import Path

from sqlalchemy import insert, select, text

from tallystick.services.personal_data import person_keys
from tallystick.services.personal_data.key_database import open_key_database
from tallystick.services.personal_data.key_upgrade import ALL_TABLES
from tallystick.services.personal_data.table_drafts import Draft
from tallystick.services.personal_data.vault import Vault


def create_vault(folder: Path) -> Vault:
    """Return a vault with new keys, stored in a file in `folder`."""
    vault = Vault(open_key_database("sqlite:///people-keys.sqlite", folder))
    vault.initialize()
    return vault


def read_secrets(vault, ids) -> list[bytes]:
    """Return the keys, index tokens and encrypted marks of these ids."""

    def read(connection):
        values = list(person_keys.fetch_keys(connection, ids).values())
        for table in (person_keys.MARKS, person_keys.NAMES):
            for row in connection.execute(select(table).where(table.c.person.in_(ids))):
                values += [row.token, row.sealed]
        return values

    return vault.keys.read(read)


def leave_draft(vault: Vault) -> None:
    """Leave the copy of the keys that an interrupted scrub would."""
    draft = Draft(person_keys.PEOPLE)
    vault.keys.write(lambda keys: vault.keys.drafts.create(keys, draft))
    assert vault.keys.write(draft.copy_batch)


def write_format_1_keys(keys, secret: bytes, people, marks, names=(), holds=()) -> None:
    """Create a key database with the tables of release 72ae21c. Rows are given as tuples."""
    tables = {
        "key_database": ("name BYTEA PRIMARY KEY, format INTEGER NOT NULL", [(secret, 1)]),
        "people": ("id BYTEA PRIMARY KEY, one BYTEA NOT NULL, key BYTEA NOT NULL", people),
        "marks": ("mark VARCHAR PRIMARY KEY, person BYTEA NOT NULL", marks),
        "names": ("mark VARCHAR, person BYTEA, PRIMARY KEY (mark, person)", names),
        "secrets": ("number INTEGER PRIMARY KEY, secret BYTEA NOT NULL", [(1, bytes(32))]),
        "holds": ("person BYTEA PRIMARY KEY, reason VARCHAR, since_ms BIGINT", holds),
    }

    def write_tables(connection) -> None:
        for table in ALL_TABLES:
            connection.execute(text(f"DROP TABLE IF EXISTS {table.name}"))
        for name, (columns, rows) in tables.items():
            connection.execute(text(f"CREATE TABLE {name} ({columns})"))
            for row in rows:
                values = {f"v{index}": value for index, value in enumerate(row)}
                connection.execute(
                    text(f"INSERT INTO {name} VALUES (:{', :'.join(values)})"), values
                )

    keys.create_tables()
    keys.write(write_tables)


def share_one_key(vault: Vault, *marks: str) -> None:
    """Give these marks a single id and key, as format 1 did for all marks of one data subject."""
    person_id, cipher = vault.get_or_create_person(marks[0]), vault.cipher_for_identifiers
    rows = [person_keys.build_identifier_row(cipher, mark, person_id) for mark in marks[1:]]
    vault.keys.write(lambda connection: connection.execute(insert(person_keys.MARKS), rows))
