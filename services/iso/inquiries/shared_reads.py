"""The reads of `PaymentFinder`. Concurrent searches share each query and each ledger lookup.

Nothing is cached: every result is read after it was requested.
"""

import asyncio
from collections.abc import Sequence
from datetime import date
from typing import Final

from tallystick.network.iso20022.messages import Message
from tallystick.network.iso20022.values import AskedPayment
from tallystick.network.proofs.uetr_ids import UetrId, derive_attempt_id, parse_uetr_id
from tallystick.services.compliance.restores.reopening import read_restored_ms
from tallystick.services.iso.inquiries.payment_search import search_sent_payment
from tallystick.services.iso.inquiries.stored_statuses import StoredStatuses
from tallystick.services.iso.messages.execution_dates import value_date
from tallystick.services.iso.messages.message_ids import (
    PAYMENT_CONTENT_TYPES,
    derive_message_key,
    is_payment_message,
)
from tallystick.services.iso.messages.payment_status import BLOCKED, Verdict
from tallystick.services.iso.payment.approval_requests import status_for_approval
from tallystick.services.iso.payment.ledger_components import Ledger
from tallystick.services.iso.payment.payment_attempts import needs_attempt_assignment
from tallystick.services.iso.payment.payment_processor import PaymentProcessor
from tallystick.services.iso.payment.payment_routes import PaymentWithRow, StatusesByMessage
from tallystick.services.iso.status.lookups import Unused
from tallystick.services.iso.store import message_store
from tallystick.services.iso.store.call_batcher import SharedLookup
from tallystick.services.iso.store.message_store import MessageRow
from tallystick.services.iso.store.unproven_messages import list_unpaid_messages
from tallystick.services.iso.store.withheld_rejections import find_blocked_numbers
from tallystick.services.personal_data.vault import Vault
from tallystick.services.sql.connections import Database

CALLS_MAX: Final = 100
"""Maximum number of searches that share one read."""


class SharedReads:
    """One batched lookup for each fact that a search needs."""

    def __init__(
        self,
        database: Database,
        vault: Vault,
        stored_statuses: StoredStatuses,
        ledger: Ledger,
        processor: PaymentProcessor,
    ) -> None:
        self._database, self._vault, self._ledger = database, vault, ledger
        self._stored_statuses, self._processor = stored_statuses, processor
        self.rows = SharedLookup(self._read_rows, CALLS_MAX)
        self.messages = SharedLookup(self._decrypt_messages, CALLS_MAX)
        self.searches = SharedLookup(self._search_payments, CALLS_MAX)
        self.ledger_ids = SharedLookup(ledger.before.look_up, CALLS_MAX)
        self.named_uetrs = SharedLookup(ledger.forms.find_named_uetrs, CALLS_MAX)
        self.form_obstacles = SharedLookup(self._find_form_obstacles, CALLS_MAX)
        self.final_statuses = SharedLookup(self._check_final_statuses, CALLS_MAX)
        self.current_statuses = SharedLookup(self._fetch_current_statuses, CALLS_MAX)
        self.unassigned = SharedLookup(self._find_unassigned_messages, CALLS_MAX)

    async def may_have_lost_hits(self) -> bool:
        """Return whether a restore may have lost an undecided hit."""
        return bool(await self._database.read(read_restored_ms))

    async def list_unpaid_dates(self, id_: bytes, holder: MessageRow | None) -> list[date]:
        """Return the value dates of an attempt's message and of those resolved as unpaid."""
        rows = await self._database.read(list_unpaid_messages, derive_attempt_id(id_, 1))
        messages = await self._decrypt_messages([*rows, holder] if holder else rows)
        return [value_date(message) for message in messages.values()]

    async def _read_rows(self, keys: Sequence[bytes]) -> dict[bytes, MessageRow]:
        return await self._database.read(message_store.find_messages, keys)

    async def _decrypt_messages(self, rows: Sequence[MessageRow]) -> dict[MessageRow, Message]:
        """Return the messages that are neither erased nor corrupt."""
        pairs = await asyncio.to_thread(message_store.decrypt_intact_rows, self._vault, rows)
        return {row: message for row, message in pairs if message}

    async def _search_payments(
        self, requests: Sequence[AskedPayment]
    ) -> dict[AskedPayment, UetrId | Verdict | None]:
        return await self._database.read(
            lambda connection: {
                request: search_sent_payment(connection, self._vault, request)
                for request in requests
            }
        )

    async def _find_form_obstacles(
        self, rows: Sequence[MessageRow]
    ) -> dict[MessageRow, Verdict | None]:
        messages = await self._decrypt_messages(sorted(rows, key=lambda row: row.number))
        payments, forms = list(messages.items()), self._ledger.forms
        lookups = await self._processor.statuses.look_up(payments, forms.list_ids(payments))
        obstacles = await forms.find_obstacles(payments, lookups)
        return {row: obstacles.get(row.number) for row in rows}

    async def _check_final_statuses(self, rows: Sequence[MessageRow]) -> dict[MessageRow, Verdict]:
        statuses = await self._stored_statuses.check(rows)
        return {status.payment[0]: status.verdict for status in statuses}

    async def _fetch_current_statuses(
        self, rows: Sequence[MessageRow]
    ) -> dict[MessageRow, Verdict | None]:
        """Return the statuses of the payments that are on the ledger or await approval."""
        blocked = await self._database.read(find_blocked_numbers, [row.number for row in rows])
        statuses: dict[MessageRow, Verdict | None] = {
            row: Verdict(BLOCKED) for row in rows if row.number in blocked
        }
        rows = [row for row in rows if row.number not in blocked]  # only the worker ends a block
        messages = await self._decrypt_messages(rows)
        verdicts = await self._fetch_statuses(list(messages.items()))
        for row in rows:
            verdict = verdicts.get(row.number)
            if row not in messages:
                statuses[row] = await self._processor.fetch_status_by_id(row)
            elif verdict and not needs_attempt_assignment(messages[row], verdict):
                statuses[row] = verdict
        return statuses

    async def _fetch_statuses(self, payments: Sequence[PaymentWithRow]) -> StatusesByMessage:
        """Return the statuses of payments, except those with an unused id and no open approval."""
        lookups = await self._processor.statuses.look_up(payments)
        used = [item for item in payments if not isinstance(lookups[item[0].key], Unused)]
        verdicts = await self._processor.resolve_used_id_statuses(used, lookups)
        numbers = {row.key: row.number for row, _ in payments if row.number not in verdicts}
        for key, approval in (await self._ledger.approvals.load(list(numbers))).items():
            verdict = status_for_approval(approval, self._ledger.wallet.now_ms())
            if verdict and verdict.is_waiting:
                verdicts[numbers[key]] = verdict
        return verdicts

    async def _find_unassigned_messages(
        self, first_ids: Sequence[bytes]
    ) -> dict[bytes, MessageRow]:
        """Return an unanswered message that may become another attempt, by the first one's id."""
        keys = await self._database.read(message_store.open_keys, PAYMENT_CONTENT_TYPES)
        keys = [key for key in keys if key in first_ids or parse_uetr_id(key) is None]
        messages = await self._decrypt_messages(list((await self._read_rows(keys)).values()))
        return {
            derive_message_key(message): row
            for row, message in messages.items()
            if is_payment_message(message)
        }
