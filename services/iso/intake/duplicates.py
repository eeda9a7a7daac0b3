"""Determines which incoming messages the store already has.

A message of a file that another instance is still reading is no duplicate yet, because that file
may be rejected. The intake waits for such a file, and deletes it if it stops growing. That is
always safe: a file is released only if all of its messages are still there.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from dataclasses import replace
from itertools import chain
from typing import Final, NamedTuple, TypeAlias

import structlog

from tallystick.network.iso20022.messages import Message
from tallystick.network.proofs.uetr_ids import list_attempt_ids
from tallystick.services.database.tables.gateway import State
from tallystick.services.iso.messages.file_rejection import FileRejection
from tallystick.services.iso.messages.message_ids import (
    derive_conflict_key,
    derive_message_key,
    has_same_content,
)
from tallystick.services.iso.store import message_store
from tallystick.services.iso.store.order_files import (
    REUSED_ID,
    REUSED_ID_TEXT,
    MessagesByKey,
    is_summary,
)
from tallystick.services.iso.store.stored_messages import NewMessage
from tallystick.services.personal_data.vault import Vault
from tallystick.services.sql.connections import Database

STALL_S: Final = 2.5
"""How long another instance's file may fail to grow before it is taken over."""
STALL_S_MAX: Final = 60.0
"""The longest such wait, however often this instance has lost a file."""
POLL_S: Final = 0.25


class Copy(NamedTuple):
    """A message that repeats a new one in the same file."""

    key: bytes


Resolved: TypeAlias = NewMessage | message_store.MessageRow | Copy
"""A message to store, or the one that it repeats."""

log = structlog.get_logger("iso")


class BadFile(Exception):
    """The sender's error, for which a whole file is rejected."""

    def __init__(self, rejection: FileRejection) -> None:
        super().__init__(rejection.sentence)
        self.rejection = rejection


class DuplicateResolver:
    """Compares one batch of messages at a time with the store."""

    def __init__(
        self,
        database: Database,
        vault: Vault,
        find_reused_id: Callable[[Sequence[Message]], Awaitable[Message | None]] | None,
    ) -> None:
        self._database = database
        self._vault = vault
        self._find_reused_id = find_reused_id
        self._stall_s = STALL_S
        self.own_file: int | None = None
        """The unreleased file of this instance."""

    def record_release(self, *, is_complete: bool) -> None:
        """Wait longer after losing a file, so that two slow instances cannot starve each other."""
        self._stall_s = STALL_S if is_complete else min(STALL_S_MAX, 2 * self._stall_s)

    async def resolve(
        self, new_rows: Sequence[NewMessage], batch: Sequence[Message]
    ) -> Sequence[Resolved]:
        """Replace the messages that are already stored. Raises `BadFile` for a reused `MsgId`."""
        new_rows = await self._assign_attempt_keys(new_rows, batch)
        keys = {new_row.key for new_row in new_rows}
        stored = await self.read_stored_messages(keys)
        summaries = [
            candidate
            for candidate in batch
            if is_summary(candidate) and derive_message_key(candidate) not in stored
        ]
        if (
            summaries
            and self._find_reused_id is not None
            and (reused_summary := await self._find_reused_id(summaries))
        ):
            raise reused_id_error(reused_summary)
        if not stored and len(keys) == len(batch):
            return new_rows
        resolved = await asyncio.to_thread(_resolve_duplicates, new_rows, batch, stored)
        variants = await self.read_stored_messages(
            {row.key for row in resolved if isinstance(row, NewMessage)} - keys
        )
        return [
            _find_original(row.key, variants) if row.key in variants else row for row in resolved
        ]

    async def _assign_attempt_keys(
        self, new: Sequence[NewMessage], messages: Sequence[Message]
    ) -> list[NewMessage]:
        """Give each copy of a payment's later attempt the key under which that is stored."""
        later_ids = [list_attempt_ids(entry.key)[1:] for entry in new]
        stored = await self.read_stored_messages(chain.from_iterable(later_ids))
        entries = list(new)
        for position, message in enumerate(messages):
            for id_ in stored.keys() & later_ids[position]:
                if has_same_content(stored[id_][1], message):
                    entries[position] = replace(new[position], key=id_)
        return entries

    async def read_stored_messages(self, keys: Iterable[bytes]) -> MessagesByKey:
        """Return the stored messages with these keys, once no other instance is reading them.

        Messages that cannot be decrypted are deleted, so that the new copies replace them. They are
        corrupt, or their keys were lost in a restore. The ledger determines whether they were paid.
        """
        keys = list(keys)
        while True:
            rows = list((await self._database.read(message_store.find_messages, keys)).values())
            unreleased = [row for row in rows if row.state is State.CHECKED]
            if all(row.file == self.own_file for row in unreleased):
                break
            await self.wait_for_other_files([row.key for row in unreleased])
        if not rows:
            return {}
        decrypted = await asyncio.to_thread(message_store.decrypt_intact_rows, self._vault, rows)
        stored = {row.key: (row, message) for row, message in decrypted if message is not None}
        if unreadable_keys := [row.key for row in rows if row.key not in stored]:
            log.warning("resent messages replace unreadable ones", count=len(unreadable_keys))
            await self._database.write_durably(message_store.delete_messages, unreadable_keys)
        return stored

    async def wait_for_other_files(self, keys: Collection[bytes]) -> None:
        """Return once none of these keys is in another instance's unreleased file."""
        previous_sizes: dict[int, int] = {}
        changed_s = 0.0
        while keys:
            sizes = await self._database.read(message_store.measure_unreleased_files, keys)
            sizes.pop(self.own_file or -1, None)
            if not sizes:
                return
            if sizes != previous_sizes:
                previous_sizes, changed_s = sizes, time.monotonic()
            elif time.monotonic() - changed_s >= self._stall_s:
                for file in sizes:
                    await self._database.write_durably(message_store.drop_file, file)
                return
            await asyncio.sleep(POLL_S)


def reused_id_error(summary: Message) -> BadFile:
    """Return the rejection of a pain.001 whose `MsgId` another file has used."""
    return BadFile(FileRejection(summary.reference or "", REUSED_ID_TEXT, None, summary, REUSED_ID))


def _find_original(key: bytes, stored: MessagesByKey) -> message_store.MessageRow | Copy:
    is_released = key in stored and stored[key][0].state is not State.CHECKED
    return stored[key][0] if is_released else Copy(key)


def _resolve_duplicates(
    new_rows: Sequence[NewMessage], messages: Sequence[Message], stored: MessagesByKey
) -> list[Resolved]:
    """Replace the messages that were already received. A message that has the same id as an earlier
    one but different content is kept, under a new database key.
    """
    holders = {key: message for key, (_, message) in stored.items()}
    resolved: list[Resolved] = []
    for new_row, message in zip(new_rows, messages, strict=True):
        key = new_row.key
        if key in holders and not has_same_content(holders[key], message):
            if is_summary(message):
                raise reused_id_error(message)
            key = derive_conflict_key(key, message)
        if key in holders:
            resolved.append(_find_original(key, stored))
        else:
            holders[key] = message
            resolved.append(replace(new_row, key=key))
    return resolved
