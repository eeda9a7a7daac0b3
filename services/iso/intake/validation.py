"""Parses a hub's files, and decides whether an error refuses a file or only one of its payments.

The refusal of a file is no status, because its payments may have been sent before.
"""

from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime
from typing import Final, NamedTuple

from tallystick.network.iso20022.bounds import FAULTS_MAX
from tallystick.network.iso20022.errors import Fault
from tallystick.network.iso20022.known_shapes import ShapeCache
from tallystick.network.iso20022.messages import Message, iter_messages
from tallystick.services.iso.intake.duplicates import BadFile
from tallystick.services.iso.messages.default_agents import add_omitted_agents
from tallystick.services.iso.messages.execution_dates import FUTURE_DATE, find_future_date_error
from tallystick.services.iso.messages.file_rejection import NOT_ACCEPTED_REASON, FileRejection
from tallystick.services.iso.messages.invalid_payments import can_reject_alone
from tallystick.services.iso.messages.message_ids import is_payment_message
from tallystick.services.iso.store.order_files import add_file_summaries

FileCheck = Callable[[Sequence[Message]], Awaitable[FileRejection | None]]

_NOT_DUE_ADVICE: Final = (
    "Resend it when it is due. This file was not stored, but any payment that it repeats keeps its "
    "status."
)


class _Error(NamedTuple):
    message: Message
    fault: Fault
    reason: str = NOT_ACCEPTED_REASON


@dataclass(slots=True)
class FileValidator:
    """One bank's checks of incoming messages.

    A readable payment with an error is stored, so that it gets its own status. An error in a
    return refuses the file instead, so its checks must accept one that may have been sent before.
    """

    accepts_early: Callable[[Message, bool], Awaitable[bool]] | None = None
    """Decides on a future-dated payment."""
    find_address_error: Callable[[Message, bool], Awaitable[Fault | None]] | None = None
    file_checks: list[FileCheck] = field(default_factory=list)
    _shapes: ShapeCache = field(default_factory=ShapeCache)

    def parse(self, chunks: Iterable[bytes]) -> Iterator[Message]:
        """Yield a file's messages, one for each payment. Raises `Unreadable`."""
        messages = iter_messages(chunks, shapes=self._shapes, isolate_errors=True)
        return add_file_summaries(map(add_omitted_agents, messages))

    async def validate(self, messages: Sequence[Message], now: datetime) -> list[Message]:
        """Return the messages with all their `payment_faults`, or raise `BadFile`."""
        validated = []
        errors: list[_Error] = []
        for message in messages:
            errors += [_Error(message, fault) for fault in message.faults]
            if is_payment_message(message) and len(errors) < FAULTS_MAX:
                is_isolated = can_reject_alone(message)
                error = await self._check_payment(message, now, is_isolated)
                if error and is_isolated:
                    faults = (*message.payment_faults, error.fault)
                    message = replace(message, payment_faults=faults)
                elif error:
                    errors.append(error)
            validated.append(message)
        if errors:
            raise BadFile(_build_rejection(errors, validated))
        for check in self.file_checks:
            if rejection := await check(validated):
                raise BadFile(rejection)
        return validated

    async def _check_payment(
        self, payment: Message, now: datetime, is_isolated: bool
    ) -> _Error | None:
        fault = find_future_date_error(payment, now)
        if fault and not (self.accepts_early and await self.accepts_early(payment, is_isolated)):
            return _Error(payment, fault, FUTURE_DATE)
        if self.find_address_error is None:
            return None
        fault = await self.find_address_error(payment, is_isolated)
        return None if fault is None else _Error(payment, fault)


def _build_rejection(errors: Sequence[_Error], messages: Sequence[Message]) -> FileRejection:
    """List a file's errors. The first one gives the reference and the reason code."""
    message, first_fault, reason = errors[0]
    faults = [error.fault for error in errors]
    faults += [fault for payment in messages for fault in payment.payment_faults]
    sentences = list(map(str, faults[:FAULTS_MAX]))
    omitted_count = len(faults[FAULTS_MAX:]) + sum(invalid.faults_more for invalid in messages)
    if reason == FUTURE_DATE:
        sentences.insert(1, _NOT_DUE_ADVICE)
    if omitted_count:
        sentences.append(f"Further errors: {omitted_count}.")
    text = " ".join(sentences)
    return FileRejection(message.reference or "", text, first_fault.element, message, reason)
