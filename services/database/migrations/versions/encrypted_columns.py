"""Move references, notes and webhooks into encrypted columns, and drop the plaintext tables."""

import json
from collections.abc import Callable, Sequence
from typing import Any

import sqlalchemy as sa
from alembic import context, op

from tallystick.common.errors import OperationalError
from tallystick.services.personal_data.identifiers import fold_text, ledger_account_identifier
from tallystick.services.personal_data.tables import pair_with_key_database
from tallystick.services.personal_data.vault import PersonId, Vault

revision = "4"
down_revision = "3"

BATCH_ROWS = 5_000
"""Number of rows per batch."""
_NUMBER = sa.BigInteger().with_variant(sa.Integer, "sqlite")


def upgrade() -> None:
    for index, table in (("references_folded", "references"), ("notes_about", "notes")):
        op.drop_index(index, table)
    for table in ("references", "notes", "webhooks"):
        op.rename_table(table, f"plain_{table}")
    op.create_table(
        "references",
        sa.Column("account", sa.LargeBinary, primary_key=True),
        sa.Column("id", sa.LargeBinary, primary_key=True),
        sa.Column("people", sa.LargeBinary, nullable=False),
        sa.Column("sealed", sa.LargeBinary, nullable=False),
        sa.Column("token", sa.LargeBinary, nullable=False),
        sa.Column("noted_ms", _NUMBER, nullable=False),
    )
    op.create_table(
        "notes",
        sa.Column("number", sa.Integer, primary_key=True),
        sa.Column("owner", _NUMBER),
        sa.Column("account", sa.LargeBinary, nullable=False),
        sa.Column("id", sa.LargeBinary),
        sa.Column("people", sa.LargeBinary, nullable=False),
        sa.Column("sealed", sa.LargeBinary, nullable=False),
        sa.Column("written_ms", _NUMBER, nullable=False),
    )
    op.create_table(
        "webhooks",
        sa.Column("number", sa.Integer, primary_key=True),
        sa.Column("url", sa.String(1_024), nullable=False),
        sa.Column("people", sa.LargeBinary, nullable=False),
        sa.Column("sealed", sa.LargeBinary, nullable=False),
        sa.Column("maker", sa.LargeBinary, nullable=False),
        sa.Column("account", sa.LargeBinary),
        sa.Column("state", sa.String(8), nullable=False),
        sa.Column("position", _NUMBER, nullable=False),
        sa.Column("made_ms", _NUMBER, nullable=False),
        sa.Column("held_ms", _NUMBER, nullable=False),
    )
    vault: Vault | None = context.config.attributes.get("vault")
    _encrypt_all_rows(vault, "references", ["account", "id"], _references)
    _encrypt_all_rows(vault, "notes", ["number"], _notes)
    _encrypt_all_rows(vault, "webhooks", ["number"], _webhooks)
    op.create_index("references_token", "references", ["token"])
    op.create_index("notes_about", "notes", ["account", "id"])
    for table in ("references", "notes", "webhooks"):
        op.drop_table(f"plain_{table}")


Rows = Sequence[dict[str, Any]]


def _encrypt_all_rows(
    vault: Vault | None, table: str, key: Sequence[str], sealed: Callable[[Vault, Rows], None]
) -> None:
    """Copy the rows of a plaintext table into its encrypted replacement, in batches.

    The `sealed` callback encrypts each batch.
    """
    connection = op.get_bind()
    plain = sa.Table(f"plain_{table}", sa.MetaData(), autoload_with=connection)
    into = sa.Table(table, sa.MetaData(), autoload_with=connection)
    order = [plain.c[name] for name in key]
    after: list[Any] = []
    while True:
        some = sa.select(plain).order_by(*order).limit(BATCH_ROWS)
        if after:
            some = some.where(sa.tuple_(*order) > sa.tuple_(*after))
        rows = [dict(row) for row in connection.execute(some).mappings()]
        if not rows:
            break
        if vault is None:
            raise OperationalError(
                "cannot encrypt the existing references, notes and webhooks: the key database is "
                "not open; run `tallystick books migrate`"
            )
        if not after:
            pair_with_key_database(connection, vault)
        after = [rows[-1][name] for name in key]
        sealed(vault, rows)
        connection.execute(sa.insert(into), rows)
    if key == ["number"] and connection.dialect.name == "postgresql":
        newest = f"(SELECT max(number) FROM {table})"  # noqa: S608
        op.execute(f"SELECT setval(pg_get_serial_sequence('{table}', 'number'), {newest})")


def _holders(vault: Vault, accounts: Sequence[bytes]) -> list[PersonId]:
    return vault.get_or_create_persons(
        [[ledger_account_identifier(account)] for account in accounts]
    )


def _references(vault: Vault, rows: Rows) -> None:
    people = _holders(vault, [row["account"] for row in rows])
    sealed = vault.encrypt_many(
        (
            [person],
            row["text"].encode(),
            "reference " + (row["account"] + row["id"]).hex(),
        )
        for person, row in zip(people, rows, strict=True)
    )
    for person, row, closed in zip(people, rows, sealed, strict=True):
        token = vault.search_tokens(fold_text(row.pop("text")), "reference")[0]
        row.pop("folded")
        row |= {"people": person, "sealed": closed, "token": token}


def _notes(vault: Vault, rows: Rows) -> None:
    people = _holders(vault, [row["account"] for row in rows])
    sealed = vault.encrypt_many(
        (
            [person],
            json.dumps([row.pop("text"), row.pop("author")]).encode(),
            "note " + (row["account"] + (row["id"] or b"")).hex(),
        )
        for person, row in zip(people, rows, strict=True)
    )
    for person, row, closed in zip(people, rows, sealed, strict=True):
        row |= {"people": person, "sealed": closed}


def _webhooks(vault: Vault, rows: Rows) -> None:
    for row in rows:
        viewer = row.pop("viewer")
        accounts = [bytes.fromhex(account) for account in json.loads(viewer)[3]]
        people = _holders(vault, accounts) or [vault.get_or_create_person("house:books")]
        secrets = [each for each in (row.pop("secret"), row.pop("secret_before")) if each]
        row |= {
            "people": b"".join(people),
            "sealed": vault.encrypt(people, json.dumps([viewer, *secrets]).encode(), "webhook"),
            "maker": vault.search_tokens(viewer, "webhook")[0],
        }
