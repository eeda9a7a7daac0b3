"""Decides which attempt of a payment a message is, when its UETR has been used before.

A payment that misses its value date (TM01, ED05) can be sent again with the same UETR and a later
date. Each attempt has its own ledger id (`network.proofs.uetr_ids`). A message is moved to an
attempt's id only after the ledger has proven that every earlier attempt was rejected, so at most
one attempt can settle.

A payment's transaction does not contain its value date. Before such a rejection is reported, a
marker records the date (`status.markers.MissedDate`). A rejected message therefore
stays with its own attempt after a restore, and is never mistaken for the next one.
"""

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple

from sqlalchemy import Connection

from tallystick.network.iso20022.messages import Message
from tallystick.services.database.store.payment_traces import copy_trace
from tallystick.services.database.tables.gateway import State
from tallystick.services.iso.messages.execution_dates import value_date
from tallystick.services.iso.messages.message_ids import (
    derive_conflict_key,
    derive_message_key,
    get_uetr,
    has_same_content,
    list_message_keys,
)
from tallystick.services.iso.messages.payment_status import Verdict
from tallystick.services.iso.payment.duplicate_check import DuplicateCheck
from tallystick.services.iso.payment.ledger_status import Candidate, LedgerStatus
from tallystick.services.iso.payment.payment_routes import PaymentWithRow, StatusesByMessage
from tallystick.services.iso.payment.refusal_markers import RefusalRecorder
from tallystick.services.iso.payment.step_plan import StepPlan, plan_steps
from tallystick.services.iso.status.attempts import (
    confirm_rejection,
    find_earliest_attempt,
    follow_attempt,
)
from tallystick.services.iso.status.comparison import Evidence, Rival, get_id_status
from tallystick.services.iso.status.lookups import Foreign, Lookup, Unavailable
from tallystick.services.iso.status.markers import MissedDate
from tallystick.services.iso.status.next_step import Action, Facts, Holder
from tallystick.services.iso.store import message_store
from tallystick.services.iso.store.stored_messages import decrypt_messages
from tallystick.services.iso.store.withheld_rejections import find_blocked_numbers
from tallystick.services.personal_data.vault import Vault
from tallystick.services.sql.connections import Database

_HOLDERS: Final = {State.RELEASED: Holder.UNSIGNED, State.ENDED: Holder.ANSWERED}
"""In any other state, the holder can neither be replaced nor disregarded."""


class Attempt(NamedTuple):
    """The attempt that a message belongs to."""

    id: bytes
    holder: message_store.MessageRow | None
    """The stored message that has this id as its key."""
    lookup: Lookup


@dataclass(slots=True)
class Assignments:
    """The results of `PaymentAttempts.assign`. Messages that it omits must be passed again."""

    moved: list[PaymentWithRow] = field(default_factory=list)
    """Messages that now have the id of their attempt, and are ready to be processed."""
    rejections: StatusesByMessage = field(default_factory=dict)
    unproven: list[PaymentWithRow] = field(default_factory=list)
    """Messages whose evidence may be lost."""


def needs_attempt_assignment(message: Message, verdict: Verdict) -> bool:
    """Return whether a status may belong to an earlier attempt, so that it must not be reported
    before `PaymentAttempts.assign` confirms it.
    """
    return verdict.outcome.allows_later_attempt and get_uetr(message) is not None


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
        displaced = []
        for row, message in payments:
            if (attempt := attempts.get(row.number)) is None:
                continue
            if attempt.id == row.key:
                status = confirm_rejection(
                    rejections[row.number].outcome, attempt.lookup, row.is_resolved_as_paid
                )
                if status.is_final:
                    result.rejections[row.number] = status
                elif status.is_unverifiable:
                    result.unproven.append((row, message))
            elif attempt.holder is not None and attempt.holder.number == row.number:
                continue  # another instance has moved it
            elif attempt.holder is None or await self._assign_conflict_key(
                row, message, attempt.holder
            ):
                displaced.append((row, message))
        plan = await self._plan_steps(displaced, attempts)
        for row, message in plan.actions[Action.TAKE_ID]:
            id_, holder, _ = attempts[row.number]
            if holder is not None:
                await self._replace_holder(row, holder)  # the next pass answers both
            elif await self._change_message_key(row, message, id_):
                moved = replace(row, key=id_, state=State.RELEASED, signed=None)
                result.moved.append((moved, message))
        answers = plan.answers | await self._record_refusals(plan.refusals, attempts)
        for row, message in displaced:
            verdict = answers.get(row.number)
            if verdict and verdict.is_final and await self._assign_conflict_key(row, message, None):
                result.rejections[row.number] = verdict
            elif verdict and verdict.is_unverifiable:
                result.unproven.append((row, message))
        return result

    async def _plan_steps(
        self, payments: Sequence[PaymentWithRow], attempts: Mapping[int, Attempt]
    ) -> StepPlan:
        """Gather the facts about messages that lack their attempts' ids, and decide their steps."""
        candidates = []
        for row, message in payments:
            id_, _, lookup = attempts[row.number]
            candidates.append(Candidate(row, message, id_, Evidence(lookup, rival=Rival.STORED)))
        evidence = await self._statuses.gather_evidence(candidates)
        holders = (attempts[row.number].holder for row, _ in payments)
        numbers = [holder.number for holder in holders if holder]
        blocked = await self._database.read(find_blocked_numbers, numbers)
        facts = {}
        for row, message in payments:
            id_, holder, _ = attempts[row.number]
            facts[row.number] = Facts(
                evidence[row.number],
                holder=_classify_holder(holder, blocked),
                is_later_attempt=id_ != derive_message_key(message),
            )
        return plan_steps(payments, facts)

    async def _record_refusals(
        self, refusals: Sequence[tuple[PaymentWithRow, Verdict]], attempts: Mapping[int, Attempt]
    ) -> StatusesByMessage:
        """Use up the ids of these messages' attempts, and return the statuses that follow."""
        if not refusals:
            return {}
        lookups = await self._refusals.reject_unused_ids(
            {attempts[row.number].id: verdict for (row, _), verdict in refusals}
        )
        payments, ended = [], {}
        for (row, message), _ in refusals:
            id_, holder, _ = attempts[row.number]
            if not get_id_status(lookups[id_]).has_missed_date:  # or it may be the next attempt
                payments.append((row, message))
                ended[row.number] = Attempt(id_, holder, lookups[id_])
        return (await self._plan_steps(payments, ended)).answers

    async def _find_attempts(self, payments: Sequence[PaymentWithRow]) -> dict[int, Attempt]:
        """Return each message's attempt by message number, omitting those that are not known yet.

        It is the first attempt that has not missed a value date before the message's own.
        """
        attempts: dict[int, Attempt] = {}
        candidates = [
            (find_earliest_attempt(message, row.key), row, message) for row, message in payments
        ]
        while candidates:
            messages = {id_: message for id_, _, message in reversed(candidates)}
            holders = await self._database.read(message_store.find_messages, messages)
            lookups = await self._before.look_up(list(messages))
            missed = {
                id_: messages[id_]
                for id_ in messages
                if get_id_status(lookups[id_]).has_missed_date
            }
            markers = await self._record_missed_value_dates(missed, holders)
            next_candidates = []
            for id_, row, message in candidates:
                step: bytes | Lookup = lookups[id_]
                if id_ in missed:
                    step = follow_attempt(id_, message, lookups[id_], markers[id_])
                if isinstance(step, bytes):
                    next_candidates.append((step, row, message))
                elif not isinstance(step, Unavailable | Foreign):
                    attempts[row.number] = Attempt(id_, holders.get(id_), step)
            candidates = next_candidates
        return attempts

    async def _record_missed_value_dates(
        self, missed: Mapping[bytes, Message], holders: Mapping[bytes, message_store.MessageRow]
    ) -> dict[bytes, Lookup]:
        """Record the value dates of rejected attempts, and return each attempt's marker.

        The date is that of the attempt's stored message. Without one, the message in `missed` is
        taken for the rejected one, which can never lead to a payment.
        """
        dates = {id_: value_date(message) for id_, message in missed.items()}
        rows = [holders[id_] for id_ in missed if id_ in holders]
        for row, message in zip(rows, await self._decrypt_messages(rows), strict=True):
            if message is not None:
                dates[row.key] = value_date(message)
        markers = [MissedDate(id_, day) for id_, day in dates.items()]
        lookups = await self._refusals.reserve_unused_ids(markers)
        return {marker.payment_id: lookups[marker.id] for marker in markers}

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
        self, row: message_store.MessageRow, holder: message_store.MessageRow
    ) -> None:
        """Give a message the key of an unanswered one, which becomes the conflicting message."""
        (other,) = await self._decrypt_messages([holder])
        if other is None:
            return
        conflict_key = derive_conflict_key(derive_message_key(other), other)

        def change_keys(connection: Connection) -> None:
            message_store.change_key(connection, holder, conflict_key)
            message_store.change_key(connection, row, holder.key)

        await self._database.write_durably(change_keys)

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
        is_copy = original is not None and has_same_content(original, message)
        if is_copy and holder.state is not State.CHECKED:
            await self._database.write_durably(message_store.delete_open_message, row)
        return is_copy

    async def _decrypt_messages(
        self, rows: Sequence[message_store.MessageRow]
    ) -> list[Message | None]:
        pairs = [(row.people, row.sealed) for row in rows]
        return await asyncio.to_thread(decrypt_messages, self._vault, pairs)


def _classify_holder(holder: message_store.MessageRow | None, blocked: set[int]) -> Holder:
    if holder is None:
        return Holder.NONE
    if holder.number in blocked:  # it may stay open permanently
        return Holder.ANSWERED
    return _HOLDERS.get(holder.state, Holder.SIGNED)
