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
from tallystick.services.iso.messages.message_ids import derive_file_key
from tallystick.services.iso.messages.payment_status import (
    DUPLICATE_UETR,
    Verdict,
    gateway_rejection_status,
)
from tallystick.services.iso.payment.duplicate_check import (
    LOOKUP_TIMEOUT_S,
    DuplicateCheck,
    EarlierTransaction,
)
from tallystick.services.iso.payment.refusal_markers import RefusalRecorder
from tallystick.services.iso.store import message_store
from tallystick.services.iso.store.order_files import payments_hash
from tallystick.services.iso.store.stored_messages import decrypt_messages
from tallystick.services.personal_data.vault import Vault
from tallystick.services.sql.connections import Database

_CLAIM: Final = b"pain.001".ljust(16, b"\0")
"""The first half of a claim's note. The second half is `payments_hash`."""
_OTHER_FILE: Final = gateway_rejection_status(
    DUPLICATE_UETR,
    "MsgId was already used by another file, which may have paid this order. Do not pay it again.",
)


class FileClaims:
    """Reserves the `MsgId` of each pain.001 file on the ledger, and detects a different file that
    reuses it.
    """

    def __init__(
        self,
        duplicate_check: DuplicateCheck,
        refusals: RefusalRecorder,
        database: Database,
        vault: Vault,
    ) -> None:
        self._duplicate_check = duplicate_check
        self._refusals = refusals
        self._database = database
        self._vault = vault
        self._claim_lock = asyncio.Lock()
        """Ensures that only one of a large file's concurrent batches submits the claim."""

    async def find_reused_msg_id(self, summaries: Sequence[Message]) -> Message | None:
        """Check pain.001 files for a `MsgId` that a different file has already reserved on the
        ledger. Return the summary of the first such file, or None.

        Files are accepted while the nodes are unreachable. `claim` checks them before they pay.
        """
        keys = [derive_file_key(summary) for summary in summaries]
        try:
            async with asyncio.timeout(LOOKUP_TIMEOUT_S):
                claims = await self._duplicate_check.find_earlier_transactions(keys)
        except TimeoutError:
            return None
        for key, summary in zip(keys, summaries, strict=True):
            if (
                key in claims
                and _check_claim(claims[key], _build_claim_note(summary)) is _OTHER_FILE
            ):
                return summary
        return None

    async def claim_msg_ids(
        self, payments: Sequence[tuple[message_store.MessageRow, Message]]
    ) -> dict[int, Verdict]:
        """Reserve on the ledger the `MsgId` of each file that these payment orders came from.

        Returns:
            The status, by message number, of each order that must not be paid.
        """
        file_keys = {
            row.number: derive_file_key(message) for row, message in payments if message.order
        }
        if not file_keys:
            return {}
        notes = await self._load_claim_notes(set(file_keys.values()))
        async with self._claim_lock:
            claims = await self._refusals.reserve_unused_ids(notes)
        verdicts = {key: _check_claim(claims[key], note) for key, note in notes.items()}
        return {
            number: verdict for number, key in file_keys.items() if (verdict := verdicts.get(key))
        }

    async def _load_claim_notes(self, keys: set[bytes]) -> Mapping[bytes, bytes]:
        """Return the hash that identifies each stored file's payments in its `MsgId` reservation.

        Files that earlier releases stored are omitted, because they have different keys.
        """
        rows = await self._database.read(message_store.find_messages, keys)
        pairs = [(row.people, row.sealed) for row in rows.values()]
        summaries = await asyncio.to_thread(decrypt_messages, self._vault, pairs)
        return {
            key: _build_claim_note(summary)
            for key, summary in zip(rows, summaries, strict=True)
            if summary is not None
        }


def _build_claim_note(summary: Message) -> bytes:
    return _CLAIM + payments_hash(summary)


def _check_claim(claim: EarlierTransaction, note: bytes) -> Verdict | None:
    """Check that the `MsgId` reservation on the ledger belongs to this file.

    Returns:
        None if it does, PDNG (pending) if the lookup failed, and otherwise a rejection.
    """
    if claim.is_unknown:
        return claim.verdict
    return None if claim.note == note else _OTHER_FILE
