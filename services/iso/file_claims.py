"""Records on the ledger which payment file (pain.001) has used a `MsgId`. Reuse of the `MsgId` is
then detected even after the gateway's database is restored from a backup.

An order without a UETR is identified by its account, `MsgId` and position. A second file with the
same `MsgId` would therefore pay an order again if it moves the order, or adds or removes its UETR.
Before the gateway pays any order, it uses up the file's key with a marker transaction
(`wallet.core.marker_transactions`). The marker's note is a salted hash of the file's payment ids,
amounts and creditor accounts.
"""

import asyncio
from collections.abc import Mapping, Sequence
from typing import Final

from tallystick.network.iso20022.messages import Message
from tallystick.services.books.database import Database
from tallystick.services.iso import store
from tallystick.services.iso.duplicate_check import (
    LOOKUP_TIMEOUT_S,
    DuplicateCheck,
    EarlierTransaction,
)
from tallystick.services.iso.message_ids import file_key_of
from tallystick.services.iso.order_files import payments_hash
from tallystick.services.iso.payment_status import OTHER_CONTENT, Verdict, refused
from tallystick.services.iso.refusal_markers import Refusals
from tallystick.services.iso.stored_messages import unsealed
from tallystick.services.personal_data.vault import Vault

_CLAIM: Final = b"pain.001".ljust(16, b"\0")
"""The first half of a claim's note. The second half is `payments_hash`."""
_OTHER_FILE: Final = refused(
    OTHER_CONTENT,
    "MsgId was already used by another file, which may have paid this order. Do not pay it again.",
)


class FileClaims:
    """Reserves the `MsgId` of each pain.001 file on the ledger, and detects a different file that
    reuses it.
    """

    def __init__(
        self, before: DuplicateCheck, refusals: Refusals, database: Database, vault: Vault
    ) -> None:
        self._before = before
        self._refusals = refusals
        self._database = database
        self._vault = vault
        self._turn = asyncio.Lock()
        """Ensures that only one of a large file's concurrent batches submits the claim."""

    async def reused(self, summaries: Sequence[Message]) -> Message | None:
        """Check pain.001 files for a `MsgId` that a different file has already reserved on the
        ledger. Return the summary of the first such file, or None.

        Files are accepted while the nodes are unreachable. `claim` checks them before they pay.
        """
        keys = [file_key_of(summary) for summary in summaries]
        try:
            async with asyncio.timeout(LOOKUP_TIMEOUT_S):
                found = await self._before.among(keys)
        except TimeoutError:
            return None
        for key, summary in zip(keys, summaries, strict=True):
            if key in found and _verdict(found[key], _note(summary)) is _OTHER_FILE:
                return summary
        return None

    async def claim(self, payments: Sequence[tuple[store.Row, Message]]) -> dict[int, Verdict]:
        """Reserve on the ledger the `MsgId` of each file that these payment orders came from.

        Returns:
            The status, by row number, of each order that must not be paid.
        """
        files = {row.number: file_key_of(message) for row, message in payments if message.order}
        if not files:
            return {}
        notes = await self._notes(set(files.values()))
        async with self._turn:
            found = await self._refusals.mark_unused(notes)
        verdicts = {key: _verdict(found[key], note) for key, note in notes.items()}
        return {number: why for number, key in files.items() if (why := verdicts.get(key))}

    async def _notes(self, keys: set[bytes]) -> Mapping[bytes, bytes]:
        """Return the hash that identifies each stored file's payments in its `MsgId` reservation.

        Files that earlier releases stored are omitted, because they have different keys.
        """
        rows = await self._database.read(store.found, keys)
        pairs = [(row.people, row.sealed) for row in rows.values()]
        summaries = await asyncio.to_thread(unsealed, self._vault, pairs)
        return {key: _note(it) for key, it in zip(rows, summaries, strict=True) if it is not None}


def _note(summary: Message) -> bytes:
    return _CLAIM + payments_hash(summary)


def _verdict(claim: EarlierTransaction, note: bytes) -> Verdict | None:
    """Check that the `MsgId` reservation on the ledger belongs to this file.

    Returns:
        None if it does, PDNG (pending) if the lookup failed, and otherwise a rejection.
    """
    if claim.is_unknown:
        return claim.verdict
    return None if claim.note == note else _OTHER_FILE
