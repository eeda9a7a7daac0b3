"""Confirms a stored final status on the ledger before the gateway repeats it.

A stored status can be wrong: release 0.4.0 could store it for another payment after a database
failover, and a disaster recovery can lose its block. The message is never reopened, because its
record also prevents a second payment if the ledger's history is incomplete.
"""

import asyncio
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

import structlog

from tallystick.network.iso20022.messages import Message
from tallystick.network.iso20022.status_writer import parse_status
from tallystick.network.wire.ids import AccountId
from tallystick.network.wire.transactions.codec import decode
from tallystick.services.iso.delivery.responses import GatewayResponses, StatusUpdate
from tallystick.services.iso.messages.message_ids import (
    PAYMENT_CONTENT_TYPES,
    get_uetr,
    is_payment_message,
    list_message_keys,
)
from tallystick.services.iso.messages.payment_status import (
    DUPLICATE_UETR,
    PENDING,
    REJECTED,
    Verdict,
)
from tallystick.services.iso.payment.duplicate_check import EarlierTransaction
from tallystick.services.iso.payment.fingerprints import load_fingerprints, match_settled_payment
from tallystick.services.iso.payment.payment_attempts import REUSED_UETR
from tallystick.services.iso.payment.payment_processor import Ledger, PaymentProcessor
from tallystick.services.iso.payment.payment_routes import PaymentWithRow, StatusesByMessage
from tallystick.services.iso.store.message_store import MessageRow, decrypt_intact_rows
from tallystick.services.personal_data.vault import Vault

LAG_S: Final = 1.0
"""The pause before a second lookup, in case the validators that answered were a block behind."""

NOT_CONFIRMED: Final = Verdict(
    PENDING,
    None,
    "The gateway's record of this payment is closed, but the ledger does not show the payment. "
    "Check the account statement before you pay again.",
)
LEDGER_UNAVAILABLE: Final = Verdict(
    PENDING, None, "The ledger cannot confirm the payment's status now. Request it again later."
)

log = structlog.get_logger("iso")


class CheckedStatus(NamedTuple):
    """The status to report for a payment that has a final response."""

    payment: PaymentWithRow
    verdict: Verdict
    is_confirmed: bool
    """Whether the stored response says the same."""


@dataclass(frozen=True, slots=True)
class StoredStatuses:
    """Compares the final responses in the store with the ledger."""

    vault: Vault
    answers: GatewayResponses
    ledger: Ledger
    processor: PaymentProcessor

    async def find_corrections(self, rows: Sequence[MessageRow]) -> list[StatusUpdate]:
        """Return the status to report for each payment whose final response is not confirmed."""
        statuses = await self.check(rows)
        return [(*status.payment, status.verdict) for status in statuses if not status.is_confirmed]

    async def check(self, rows: Sequence[MessageRow]) -> list[CheckedStatus]:
        """Return the status of each readable payment among these completed messages."""
        rows = [row for row in rows if row.name in PAYMENT_CONTENT_TYPES]
        decrypted = await asyncio.to_thread(decrypt_intact_rows, self.vault, rows)
        if len(decrypted) < len(rows):
            self.answers.metrics.damaged_records.inc(len(rows) - len(decrypted))
        payments = [
            (row, message) for row, message in decrypted if message and is_payment_message(message)
        ]
        responses = await self.answers.load_responses([row.number for row, _ in payments])
        stored = {
            row.number: verdict
            for row, message in payments
            for _, content in responses.get(row.number, ())
            if (verdict := _parse_own_status(message, content))
        }
        current = await self._fetch_statuses(payments, stored)
        statuses = []
        for row, message in payments:
            verdict, reported = current[row.number], stored.get(row.number)
            is_confirmed = reported is not None and reported.status == verdict.status
            if reported and is_confirmed and verdict.status == REJECTED:
                verdict = reported  # the ledger lacks its explanation
            elif not is_confirmed and (verdict.is_final or verdict is NOT_CONFIRMED):
                log.error("a stored status differs from the ledger", payment=row.key.hex())
                self.answers.metrics.damaged_records.inc()
            statuses.append(CheckedStatus((row, message), verdict, is_confirmed))
        return statuses

    async def _fetch_statuses(
        self, payments: Sequence[PaymentWithRow], stored: StatusesByMessage
    ) -> StatusesByMessage:
        # AM05 compares two messages. It does not say that the payment has failed.
        verdicts = {
            row.number: REUSED_UETR
            for row, message in payments
            if row.key not in list_message_keys(message)
            or (row.number in stored and stored[row.number].reason == DUPLICATE_UETR)
        }
        for row, message in payments:  # after a restore, another message may have taken its key
            if row.number in verdicts and stored.get(row.number, REUSED_UETR).status != REJECTED:
                ids = list_message_keys(message)
                used = await self.ledger.before.find_earlier_transactions(ids)
                for use in (await load_fingerprints(self.ledger.before, used)).values():
                    if match_settled_payment(self.vault, message, use):
                        verdicts[row.number] = use.verdict
                        break
                else:
                    verdicts[row.number] = LEDGER_UNAVAILABLE
        payments = [payment for payment in payments if payment[0].number not in verdicts]
        used = await self._find_transactions(payments, stored)
        differing, unsigned = [], []
        for row, message in payments:
            earlier, reported = used.get(row.key), stored.get(row.number)
            if earlier is None:
                verdicts[row.number] = NOT_CONFIRMED
                unsigned += [] if row.signed else [(row, message)]
            elif reported and reported.status == earlier.remembered_status:
                verdicts[row.number] = reported
            elif earlier.is_unknown:
                verdicts[row.number] = LEDGER_UNAVAILABLE
            elif reported and reported.status == earlier.verdict.status:
                verdicts[row.number] = earlier.verdict
            else:
                differing.append((row, message))
        # A copy that adds or drops the UETR has the status of its original.
        for number, verdict in (await self.ledger.transactions.find_stopped(unsigned)).items():
            verdicts[number] = verdict if verdict.is_final else LEDGER_UNAVAILABLE
        return verdicts | await self.processor.resolve_used_id_statuses(differing, used)

    async def _find_transactions(
        self, payments: Sequence[PaymentWithRow], stored: StatusesByMessage
    ) -> dict[bytes, EarlierTransaction]:
        """Look payments up by key. A stored rejection that the ledger lacks is recorded there."""
        used = await self.processor.statuses.find_earlier_transactions(payments)
        keys_by_payer = defaultdict[AccountId, list[bytes]](list)
        for row, _ in payments:  # earlier releases did not record a change of account
            if row.signed and row.key not in used:
                keys_by_payer[decode(row.signed).account].append(row.key)
        for payer, keys in keys_by_payer.items():
            await asyncio.sleep(LAG_S)
            used |= await self.ledger.before.find_earlier_transactions(keys, payer)
        unused = {row.key: stored.get(row.number) for row, _ in payments if row.key not in used}
        rejections = {
            key: verdict
            for key, verdict in unused.items()
            if verdict and verdict.status == REJECTED
        }
        return used | await self.ledger.refusals.reject_unused_ids(rejections)


def _parse_own_status(message: Message, response: bytes) -> Verdict | None:
    """Return the final status in a response, unless the response names another payment."""
    status, uetr = parse_status(response), get_uetr(message) or ""
    is_foreign = b"<OrgnlUETR>" in response and uetr.encode() not in response
    return None if status is None or status.status == PENDING or is_foreign else Verdict(*status)
