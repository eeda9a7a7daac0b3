"""Records on the ledger which payment file (pain.001) has used a `MsgId`. Reuse of the `MsgId` is
then detected even after the gateway's database is restored from a backup.

An order without a UETR is identified by its account, `MsgId` and position. A second file with the
same `MsgId` would therefore pay an order again if it moves the order, or adds or removes its UETR.
Before the gateway pays any order, it uses up the file's key with a marker transaction
(`wallet.core.marker_transactions`). The marker's note is a salted hash of the file's payment ids,
amounts and creditor accounts.
"""

import asyncio
from collections.abc import Sequence

from tallystick.network.iso20022.messages import Message
from tallystick.services.iso.messages.message_ids import derive_file_key, get_uetr
from tallystick.services.iso.messages.payment_status import Verdict
from tallystick.services.iso.payment.duplicate_check import LOOKUP_TIMEOUT_S, DuplicateCheck
from tallystick.services.iso.payment.refusal_markers import RefusalRecorder
from tallystick.services.iso.status.comparison import Rival, get_id_status
from tallystick.services.iso.status.lookups import Lookup, MarkerUse, PaymentUse, Unknown, get_note
from tallystick.services.iso.status.markers import FileClaim
from tallystick.services.iso.store import message_store
from tallystick.services.iso.store.order_claims import claim_orders
from tallystick.services.iso.store.order_files import payments_hash
from tallystick.services.iso.store.stored_messages import decrypt_messages
from tallystick.services.personal_data.vault import Vault
from tallystick.services.sql.connections import Database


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
                claims = await self._duplicate_check.look_up(keys)
        except TimeoutError:
            return None
        for key, summary in zip(keys, summaries, strict=True):
            if _is_other_file(claims[key], FileClaim(key, payments_hash(summary))):
                return summary
        return None

    async def claim_msg_ids(
        self, payments: Sequence[tuple[message_store.MessageRow, Message]]
    ) -> dict[int, Rival | Verdict]:
        """Reserve on the ledger the `MsgId` of each file that these payment orders came from, and
        then take the claim of each order without a UETR (`order_claims`).

        Returns:
            By message number, the rival or the status of each order that must not be paid.
        """
        file_keys = {
            row.number: derive_file_key(message) for row, message in payments if message.order
        }
        if not file_keys:
            return {}
        claims = await self._load_claims(set(file_keys.values()))
        async with self._claim_lock:
            lookups = await self._refusals.reserve_unused_ids(claims)
        stopped: dict[bytes, Rival | Verdict] = {}
        for claim in claims:
            if isinstance(lookup := lookups[claim.id], Unknown):
                stopped[claim.id] = get_id_status(lookup)
            elif _is_other_file(lookup, claim):
                stopped[claim.id] = Rival.FILE
        obstacles = {number: stopped[key] for number, key in file_keys.items() if key in stopped}
        if orders := [
            row
            for row, message in payments
            if message.order and get_uetr(message) is None and row.number not in obstacles
        ]:
            obstacles |= await self._database.write_durably(claim_orders, self._vault, orders)
        return obstacles

    async def _load_claims(self, keys: set[bytes]) -> list[FileClaim]:
        """Return the claims of the stored files with these keys.

        Files that earlier releases stored are omitted, because they have different keys.
        """
        rows = await self._database.read(message_store.find_messages, keys)
        pairs = [(row.people, row.sealed) for row in rows.values()]
        summaries = await asyncio.to_thread(decrypt_messages, self._vault, pairs)
        return [
            FileClaim(key, payments_hash(summary))
            for key, summary in zip(rows, summaries, strict=True)
            if summary is not None
        ]


def _is_other_file(lookup: Lookup, claim: FileClaim) -> bool:
    return isinstance(lookup, MarkerUse | PaymentUse) and get_note(lookup) != claim.note
