"""Writes the search tokens of messages that are already stored: those of earlier releases, and all
of them after the token secret has been replaced. Finds stored payments by `TxId`.
"""

import asyncio
import time
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

import structlog
from sqlalchemy import Column, ColumnElement, Connection, Table, bindparam, select, update

from tallystick.common.errors import OperationalError
from tallystick.network.iso20022.entry_details import extract_details
from tallystick.network.iso20022.messages import Message
from tallystick.services.database.tables.gateway import MESSAGES, SearchTokens, State
from tallystick.services.database.tables.interbank import PASSED
from tallystick.services.iso.messages.transaction_ids import derive_transaction_uetr, lacks_uetr
from tallystick.services.iso.store import interbank_store
from tallystick.services.iso.store.order_backfill import backfill_orders, is_backfill_complete
from tallystick.services.iso.store.order_tokens import compute_order_token, replace_order_tokens
from tallystick.services.iso.store.search_tokens import (
    NO_TOKENS,
    compute_search_tokens,
    compute_text_tokens,
)
from tallystick.services.iso.store.stored_messages import decrypt_intact, decrypt_messages
from tallystick.services.personal_data.record_kinds import SAMPLE_SIZE, After
from tallystick.services.personal_data.vault import Vault
from tallystick.services.sql.connections import Database

BATCH_ROWS: Final = 500
"""Number of messages indexed per database transaction."""
CHECK_INTERVAL_S: Final = 60.0
"""How often the gateway looks for messages without tokens."""
_TABLES: Final = (MESSAGES, PASSED)

log = structlog.get_logger("iso")


@dataclass(frozen=True, slots=True)
class MessageIndexer:
    """Indexes messages that have no tokens in the background, so that payments do not wait."""

    database: Database
    vault: Vault

    async def run(self) -> None:
        """Index messages until cancelled."""
        while True:
            try:
                await self.index_missing()
            except OperationalError as error:
                log.warning("cannot index stored messages for the search", why=str(error))
            await asyncio.sleep(CHECK_INTERVAL_S)

    async def index_missing(self) -> None:
        """Index every message that has no tokens. Each batch is committed separately.

        The tokens that only status requests need come last, because payments wait for the others.
        """
        while not await self.database.read(is_backfill_complete):
            await self.database.write(backfill_orders, self.vault)
        for table in _TABLES:
            token = table.c.transaction_token
            while not await self.database.read(is_index_complete, token):
                await self.database.write(_index_batch, self.vault, table, token.is_(None), token)
        for table in _TABLES:
            while not await self.database.read(is_index_complete, table.c.message_token):
                started_s = time.monotonic()
                await self.database.write(_add_request_tokens, self.vault, table)
                await asyncio.sleep(time.monotonic() - started_s)  # leaves time for payments


def recompute_search_tokens(
    connection: Connection, vault: Vault, after: After | None
) -> After | None:
    """Recompute the tokens of one batch of messages (`RecordKind.renew` for both tables)."""
    table_index, last_key = after or (0, b"")
    table = _TABLES[int(table_index)]
    keys = _index_batch(connection, vault, table, table.c.key > last_key, table.c.key)
    if keys:
        return table_index, keys[-1]
    return (_TABLES.index(PASSED), b"") if table is MESSAGES else None


def has_stale_tokens(connection: Connection, vault: Vault) -> bool:
    """Return whether a sample of messages has tokens that the newest secret does not produce."""
    for table in _TABLES:
        for order in (table.c.key, table.c.key.desc()):
            query = select(table.c.key, table.c.end_to_end_token)
            query = query.where(table.c.end_to_end_token > b"").order_by(order).limit(SAMPLE_SIZE)
            stored = dict(connection.execute(query).all())
            current = _compute_tokens(connection, vault, table, list(stored))
            if any(current[key].end_to_end_token not in (b"", stored[key]) for key in current):
                return True
    return False


def find_payments_with_uetr(
    connection: Connection, vault: Vault, table: Table, messages: Iterable[Message]
) -> dict[bytes, Message] | None:
    """Return, by key, the stored payments that have a UETR, and the message type, debtor agent and
    `TxId` of one of these messages that has none. Return None until all rows are indexed.
    """
    payments = [message for message in messages if lacks_uetr(message)]
    if not payments:
        return {}
    if not is_index_complete(connection, table.c.transaction_token):
        return None
    texts = {extract_details(payment).ids.transaction or "" for payment in payments}
    tokens = [token for text in texts for token in compute_text_tokens(vault, text)]
    condition: ColumnElement[bool] = table.c.transaction_token.in_(tokens)
    if table is MESSAGES:
        condition &= table.c.state != int(State.CHECKED)
    uetrs = {derive_transaction_uetr(payment.content) for payment in payments}
    return {
        key: message
        for key, message in _read_messages(connection, vault, table, condition).items()
        if message and not lacks_uetr(message) and derive_transaction_uetr(message.content) in uetrs
    }


def is_index_complete(connection: Connection, column: Column[bytes]) -> bool:
    """Return whether every message has the search token in this column."""
    # Without the order, PostgreSQL scans the table while its statistics still show many NULLs.
    query = select(column).where(column.is_(None)).order_by(column).limit(1)
    return connection.execute(query).first() is None


def _index_batch(
    connection: Connection,
    vault: Vault,
    table: Table,
    condition: ColumnElement[bool],
    order: ColumnElement[bytes] | None = None,
) -> list[bytes]:
    """Write the tokens of up to `BATCH_ROWS` matching messages, and return their keys."""
    query = select(table.c.key).where(condition).order_by(order).limit(BATCH_ROWS)
    keys = list(connection.scalars(query))
    messages = _read_messages(connection, vault, table, table.c.key.in_(keys))
    values = [
        {"row_key": key, **compute_search_tokens(vault, message)._asdict()}
        for key, message in messages.items()
    ]
    if values:
        connection.execute(update(table).where(table.c.key == bindparam("row_key")), values)
    orders = {key: compute_order_token(vault, message) for key, message in messages.items()}
    replace_order_tokens(connection, {key: token for key, token in orders.items() if token})
    return keys


def _add_request_tokens(connection: Connection, vault: Vault, table: Table) -> None:
    """Write the `InstrId` and `MsgId` tokens of one batch. A corrupt message gets empty ones."""

    def compute_group_tokens(group: Sequence[bytes]) -> list[SearchTokens]:
        by_key = _compute_tokens(connection, vault, table, list(group))
        return [by_key.get(key, NO_TOKENS) for key in group]

    query = select(table.c.key).where(table.c.message_token.is_(None)).limit(BATCH_ROWS)
    keys = list(connection.scalars(query.order_by(table.c.message_token)))
    intact = dict(decrypt_intact(compute_group_tokens, keys))
    values = [
        {
            "row_key": key,
            "instruction_token": intact.get(key, NO_TOKENS).instruction_token,
            "message_token": intact.get(key, NO_TOKENS).message_token,
        }
        for key in keys
    ]
    if values:
        connection.execute(update(table).where(table.c.key == bindparam("row_key")), values)


def _compute_tokens(
    connection: Connection, vault: Vault, table: Table, keys: list[bytes]
) -> Mapping[bytes, SearchTokens]:
    messages = _read_messages(connection, vault, table, table.c.key.in_(keys))
    return {key: compute_search_tokens(vault, message) for key, message in messages.items()}


def _read_messages(
    connection: Connection, vault: Vault, table: Table, condition: ColumnElement[bool]
) -> Mapping[bytes, Message | None]:
    """Return messages by key, with None for those that are erased or are never indexed."""
    rows = connection.execute(select(table).where(condition)).all()
    if table is MESSAGES:
        decrypted = decrypt_messages(vault, [(row.people, row.sealed) for row in rows])
        return {row.key: message for row, message in zip(rows, decrypted, strict=True)}
    interbank_rows = map(interbank_store.decode_row, rows)
    received = [row for row in interbank_rows if row.key.side is interbank_store.Side.RECEIVED]
    payments = zip(received, interbank_store.decrypt_payments(vault, received), strict=True)
    messages = {row.key.raw: payment[1] for row, payment in payments if payment is not None}
    return {row.key: messages.get(row.key) for row in rows}
