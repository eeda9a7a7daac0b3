"""Refuses the payment hub's return of a credit that the gateway has not delivered to it.

Such a return would use the id that officers need to return a stopped credit. It gets an admi.002,
because RJCT would allow a refund. A credit that merely awaits screening gets the same answer, so
the refusal reveals no hit.
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from tallystick.common.clock import unix_ms
from tallystick.network.iso20022.messages import Message
from tallystick.network.iso20022.values import Return
from tallystick.network.wire.errors import Refused
from tallystick.services.compliance.restores.reopening import read_restored_ms
from tallystick.services.database.queries.periods import get_block_time_ms
from tallystick.services.database.read_snapshot import Books, ReadSnapshot
from tallystick.services.iso.messages.file_rejection import FileRejection
from tallystick.services.iso.messages.message_ids import derive_message_key, get_uetr
from tallystick.services.iso.payment.duplicate_check import DuplicateCheck
from tallystick.services.iso.payment.payment_lookup import find_settled_by_uetr
from tallystick.services.iso.screening.delivery_gate import is_undelivered
from tallystick.services.iso.status.lookups import Unused
from tallystick.services.iso.store import message_store
from tallystick.services.iso.store.interbank_store import Key, Side
from tallystick.services.personal_data.vault import Vault

DELIVERY_MS: Final = 3_000
"""How long after its settlement a credit is awaited, because its delivery usually follows."""
POLL_S: Final = 0.1
_TEXT: Final = (
    "The original payment has not been delivered, so it cannot be returned. This file was not "
    "stored, and this rejects no payment. Send the return again once you have the original."
)


@dataclass(frozen=True, slots=True)
class UndeliveredReturns:
    """One of a gateway's `FileValidator.file_checks`."""

    books: Books
    vault: Vault
    bank: int
    duplicate_check: DuplicateCheck

    async def find_refusal(self, messages: Sequence[Message]) -> FileRejection | None:
        """Return the refusal of a file that has such a return, unless that may have been paid."""
        with suppress(Refused):  # without the books it is stored, and the router keeps it pending
            for message in messages:
                if isinstance(message.content, Return) and await self._is_refused(message):
                    return FileRejection(message.reference or "", _TEXT, None, message)
        return None

    async def _is_refused(self, message: Message) -> bool:
        while settled_ms := await self.books.run_query(self._read_undelivered_ms, message):
            if not 0 <= unix_ms() - settled_ms < DELIVERY_MS:
                id_ = derive_message_key(message)
                return isinstance((await self.duplicate_check.look_up([id_]))[id_], Unused)
            await asyncio.sleep(POLL_S)
        return False

    def _read_undelivered_ms(self, snapshot: ReadSnapshot, message: Message) -> int:
        """Return when the original settled if it is certain that the hub lacks it, or else 0."""
        payments = find_settled_by_uetr(snapshot, get_uetr(message) or "", "pacs.008", "pacs.009")
        received = [item for item in payments if item.payee_bank == self.bank != item.payer_bank]
        for item in received:
            key = Key(Side.RECEIVED, item.payer_bank or 0, item.id)
            if not is_undelivered(snapshot, self.vault, self.bank, key, item.payer, item.position):
                return 0
        if not received:
            return 0
        if message_store.find_numbers(snapshot.connection, [derive_message_key(message)]):
            return 0  # a resend gets the stored message's status
        settled_ms = get_block_time_ms(snapshot, received[-1].place.height)
        return settled_ms if settled_ms > read_restored_ms(snapshot.connection) else 0
