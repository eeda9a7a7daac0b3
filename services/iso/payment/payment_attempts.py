"""Decides which attempt of a payment a message is, when its UETR has been used before.

A payment that misses its value date (TM01, ED05) can be sent again with the same UETR and a later
date. Each attempt has its own ledger id (`network.proofs.uetr_ids`). A message is moved to an
attempt's id only after the ledger has proven that every earlier attempt was rejected, so at most
one attempt can settle.

A payment's transaction does not contain its value date. Before such a rejection is reported, a
marker records the date (`build_payment_status_report.missed_date_id`). A rejected message therefore
stays with its own attempt after a restore, and is never mistaken for the next one.
"""

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import date
from typing import Final, NamedTuple

from sqlalchemy import Connection

from tallystick.network.iso20022.messages import Message
from tallystick.network.proofs.uetr_ids import ATTEMPTS_MAX, next_attempt_id
from tallystick.services.database.store.payment_traces import copy_trace
from tallystick.services.database.tables.gateway import State
from tallystick.services.iso.messages.execution_dates import value_date
from tallystick.services.iso.messages.message_ids import (
    deduplication_hash,
    derive_conflict_key,
    derive_message_key,
    get_uetr,
    list_message_keys,
)
from tallystick.services.iso.messages.payment_status import (
    DUPLICATE_UETR,
    Verdict,
    gateway_rejection_status,
)
from tallystick.services.iso.payment.duplicate_check import DuplicateCheck, EarlierTransaction
from tallystick.services.iso.payment.fingerprints import load_fingerprints, match_settled_payment
from tallystick.services.iso.payment.ledger_status import LedgerStatus
from tallystick.services.iso.payment.payment_routes import PaymentWithRow, StatusesByMessage
from tallystick.services.iso.payment.refusal_markers import RefusalRecorder
from tallystick.services.iso.store import message_store
from tallystick.services.iso.store.stored_messages import decrypt_messages
from tallystick.services.personal_data.vault import Vault
from tallystick.services.sql.connections import Database

REUSED_UETR: Final = gateway_rejection_status(
    DUPLICATE_UETR,
    "An earlier message with this UETR had different content and may have settled. Do not pay "
    "again. Request its status with a pacs.028.",
)
_DATE_NOT_LATER: Final = gateway_rejection_status(
    DUPLICATE_UETR,
    "An earlier message with this UETR missed its value date. A new attempt needs a later value "
    f"date, and a UETR has at most {ATTEMPTS_MAX} attempts.",
)


class Attempt(NamedTuple):
    """The attempt that a message belongs to."""

    id: bytes
    holder: message_store.MessageRow | None
    """The stored message that has this id as its key."""
    has_missed_date: bool
    use: EarlierTransaction | None


@dataclass(slots=True)
class Assignments:
    """The results of `PaymentAttempts.assign`. Messages that it omits must be passed again."""

    moved: list[PaymentWithRow] = field(default_factory=list)
    """Messages that now have the id of their attempt, and are ready to be processed."""
    rejections: StatusesByMessage = field(default_factory=dict)


def needs_attempt_assignment(message: Message, verdict: Verdict) -> bool:
    """Return whether a status may belong to an earlier attempt, so that it must not be reported
    before `PaymentAttempts.assign` confirms it.
    """
    return verdict.allows_later_attempt and get_uetr(message) is not None


@dataclass(frozen=True, slots=True)
class PaymentAttempts:
    """Assigns messages to attempts, and rejects those that conflict with an earlier message."""

    _before: DuplicateCheck
    _refusals: RefusalRecorder
    _database: Database
    _vault: Vault
    _statuses: LedgerStatus

    async def assign(
        self, payments: Sequence[PaymentWithRow], rejections: StatusesByMessage
    ) -> Assignments:
        """Move each message to its attempt, or determine its rejection.

        Args:
            payments: Messages that reuse the key of a different stored message, and messages whose
                status `needs_attempt_assignment`.
            rejections: The statuses of the latter.
        """
        attempts = await self._find_attempts(payments)
        result = Assignments()
        conflicts: dict[int, Attempt] = {}
        for row, message in payments:
            if (attempt := attempts.get(row.number)) is None:
                continue
            # A message that conflicted at intake gets the first id only if that cannot be paid.
            may_take_id = attempt.has_missed_date or attempt.id != derive_message_key(message)
            if attempt.id == row.key:
                result.rejections[row.number] = rejections[row.number]
            elif attempt.holder is not None and attempt.holder.number == row.number:
                continue  # another instance has moved it
            elif attempt.holder is None and may_take_id:
                if await self._change_message_key(row, message, attempt.id):
                    moved = replace(row, key=attempt.id, state=State.RELEASED, signed=None)
                    result.moved.append((moved, message))
            elif await self._assign_conflict_key(row, message, attempt.holder):
                if await self._replace_holder(row, message, attempt):
                    continue  # the next pass answers both
                conflicts[row.number] = attempt
        result.rejections |= await self._resolve_conflicts(conflicts, payments)
        return result

    async def _find_attempts(self, payments: Sequence[PaymentWithRow]) -> dict[int, Attempt]:
        """Return each message's attempt by message number, omitting those that are not known yet.

        It is the first attempt that has not missed a value date before the message's own.
        """
        attempts: dict[int, Attempt] = {}
        candidates = [(derive_message_key(message), row, message) for row, message in payments]
        while candidates:
            messages = {id_: message for id_, _, message in reversed(candidates)}
            holders = await self._database.read(message_store.find_messages, messages)
            used = await self._before.find_earlier_transactions(list(messages))
            missed = {id_: messages[id_] for id_ in used if used[id_].verdict.has_missed_date}
            dates = await self._record_missed_value_dates(missed, holders)
            next_candidates = []
            for id_, row, message in candidates:
                if (id_ in used and used[id_].is_unknown) or (id_ in missed and id_ not in dates):
                    continue
                is_later = id_ in dates and value_date(message) > dates[id_]
                if is_later and get_uetr(message) and (next_id := next_attempt_id(id_)):
                    next_candidates.append((bytes(next_id), row, message))
                else:
                    attempts[row.number] = Attempt(
                        id_, holders.get(id_), id_ in missed, used.get(id_)
                    )
            candidates = next_candidates
        return attempts

    async def _record_missed_value_dates(
        self, missed: Mapping[bytes, Message], holders: Mapping[bytes, message_store.MessageRow]
    ) -> dict[bytes, date]:
        """Record the value dates of rejected attempts, and return the dates that the ledger has.

        The date is that of the attempt's stored message. Without one, the message in `missed` is
        taken for the rejected one, which can never lead to a payment.
        """
        dates = {id_: value_date(message) for id_, message in missed.items()}
        rows = [holders[id_] for id_ in missed if id_ in holders]
        for row, message in zip(rows, await self._decrypt_messages(rows), strict=True):
            if message is not None:
                dates[row.key] = value_date(message)
        return await self._refusals.record_missed_dates(dates)

    async def _assign_conflict_key(
        self,
        row: message_store.MessageRow,
        message: Message,
        holder: message_store.MessageRow | None,
    ) -> bool:
        """Store a conflicting message under a key that is not a payment id.

        Returns False if it is no conflict, but a copy of the holder.
        """
        if holder is not None and await self._delete_if_duplicate(row, message, holder):
            return False
        if row.key not in list_message_keys(message):
            return True
        await self._change_message_key(
            row, message, derive_conflict_key(derive_message_key(message), message)
        )
        return False  # its response needs the new key, so it is rejected in the next pass

    async def _replace_holder(
        self, row: message_store.MessageRow, message: Message, attempt: Attempt
    ) -> bool:
        """Give a message its attempt's id if the payee's bank confirms that it was the one paid.
        The unanswered message that has taken the id since a restore becomes the conflicting one.
        """
        holder, use = attempt.holder, attempt.use
        if not (holder and holder.state is State.RELEASED and use):
            return False
        (other,) = await self._decrypt_messages([holder])
        if other is None or await self._statuses.is_confirmed((holder, other), use):
            return False
        if not await self._statuses.is_confirmed((replace(row, key=attempt.id), message), use):
            return False
        conflict_key = derive_conflict_key(derive_message_key(other), other)

        def change_keys(connection: Connection) -> bool:
            message_store.change_key(connection, holder, conflict_key)
            new_holder = message_store.change_key(connection, row, attempt.id)
            return new_holder is not None and new_holder.number == row.number

        return await self._database.write_durably(change_keys)

    async def _change_message_key(
        self, row: message_store.MessageRow, message: Message, key: bytes
    ) -> bool:
        """Change a message's key, and return False if another message has that key."""
        holder = await self._database.write_durably(message_store.change_key, row, key)
        if holder is not None and holder.number != row.number:
            await self._delete_if_duplicate(row, message, holder)
        elif holder is not None:
            await copy_trace(self._database, row.key, key)
        return holder is not None and holder.number == row.number

    async def _delete_if_duplicate(
        self, row: message_store.MessageRow, message: Message, holder: message_store.MessageRow
    ) -> bool:
        """Delete a copy that the intake missed because its original was being moved."""
        (original,) = await self._decrypt_messages([holder])
        is_copy = original is not None and deduplication_hash(original) == deduplication_hash(
            message
        )
        if is_copy and holder.state is not State.CHECKED:
            await self._database.write_durably(message_store.delete_open_message, row)
        return is_copy

    async def _resolve_conflicts(
        self, conflicts: Mapping[int, Attempt], payments: Sequence[PaymentWithRow]
    ) -> StatusesByMessage:
        """Return AM05 for each message whose attempt has a final outcome on the ledger.

        Until then, a restored database could mistake the message for the attempt's first one, and
        the attempt could still miss its value date. The message that was paid gets ACSC, even if
        another has taken its key since a restore.
        """
        ended_attempts = {
            number: attempt
            for number, attempt in conflicts.items()
            if attempt.holder is None or attempt.holder.state is State.ENDED
        }
        transactions = await self._refusals.reject_unused_ids(
            {attempt.id: REUSED_UETR for attempt in ended_attempts.values()}
        )
        transactions = await load_fingerprints(self._before, transactions)
        rejections: dict[int, Verdict] = {}
        messages = {row.number: message for row, message in payments}
        for number, attempt in ended_attempts.items():
            outcome = transactions[attempt.id].verdict
            if match_settled_payment(self._vault, messages[number], transactions[attempt.id]):
                rejections[number] = outcome
            elif outcome.is_final and outcome.has_missed_date == attempt.has_missed_date:
                rejections[number] = _DATE_NOT_LATER if attempt.has_missed_date else REUSED_UETR
        return rejections

    async def _decrypt_messages(
        self, rows: Sequence[message_store.MessageRow]
    ) -> list[Message | None]:
        pairs = [(row.people, row.sealed) for row in rows]
        return await asyncio.to_thread(decrypt_messages, self._vault, pairs)
