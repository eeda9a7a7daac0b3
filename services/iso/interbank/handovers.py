"""Limits how long payments wait for another bank's gateway.

A call that takes too long continues in the background, and a later attempt collects its results.
Until it ends, no further call goes to that bank. A gateway that hangs therefore delays only the
messages that are addressed to it.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Hashable, Sequence
from dataclasses import replace
from functools import partial
from typing import Final, Generic, TypeVar

from tallystick.services.iso.interbank.sender import (
    AGAIN,
    DeliveryFailure,
    InterbankSender,
    OutboundNotice,
    OutboundPayment,
)

WAIT_S: Final = 2.0
"""How long the caller waits for a call, plus `WAIT_PER_MESSAGE_S` for each message in it."""
WAIT_PER_MESSAGE_S: Final = 0.01
KEPT_S: Final = 180.0
"""How long after the start of a background call its results may be used."""

_SLOW: Final = DeliveryFailure(AGAIN, "its gateway has not responded yet")

M = TypeVar("M")
R = TypeVar("R")


class Handovers:
    """Wraps `InterbankSender` so that a slow gateway cannot block the caller. Call `close` when
    done.
    """

    def __init__(self, passing: InterbankSender, wait_s: float = WAIT_S) -> None:
        self._passing = passing
        self._payments = _Calls[OutboundPayment, bytes](wait_s, lambda it: (it.payment, it.payee))
        self._notices = _Calls[OutboundNotice, None](wait_s, lambda it: (it.notice, it.about))

    async def hand_over(
        self, bank: int, payments: Sequence[OutboundPayment]
    ) -> list[bytes | DeliveryFailure]:
        """Send payment messages to another bank's gateway, but stop waiting if that gateway is
        slow.

        The results are as in `InterbankSender.hand_over`.
        """
        # A later attempt signs a later deadline, and the receiver must still keep the message then.
        extended = [replace(it, until_ms=it.until_ms + int(KEPT_S * 1_000)) for it in payments]
        return await self._payments.run(bank, extended, partial(self._passing.hand_over, bank))

    async def tell(
        self, bank: int, notices: Sequence[OutboundNotice]
    ) -> list[DeliveryFailure | None]:
        """Send messages about settled payments, such as recalls, to another bank's gateway, but
        stop waiting if that gateway is slow.

        The results are as in `InterbankSender.tell`.
        """
        return await self._notices.run(bank, notices, partial(self._passing.tell, bank))

    async def close(self) -> None:
        """Cancel the calls that are still running."""
        tasks = self._payments.running | self._notices.running
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


class _Calls(Generic[M, R]):
    """Tracks requests to other banks' gateways for one kind of message, including slow requests
    that continue in the background.

    `M` is the message type. The result of each message is an `R` or a `DeliveryFailure`.
    """

    def __init__(self, wait_s: float, key_of: Callable[[M], Hashable]) -> None:
        self._wait_s = wait_s
        self._key_of = key_of
        self.running: set[asyncio.Future[list[R | DeliveryFailure]]] = set()
        self._overdue: dict[asyncio.Future[list[R | DeliveryFailure]], int] = {}
        """The bank of each call that continues in the background."""
        self._results: dict[Hashable, tuple[float, R | DeliveryFailure]] = {}
        """Results of background calls by message, each with the time when it expires."""

    async def run(
        self,
        bank: int,
        messages: Sequence[M],
        call: Callable[[Sequence[M]], Awaitable[list[R | DeliveryFailure]]],
    ) -> list[R | DeliveryFailure]:
        """Send messages to a bank, wait for a limited time, and return a result for each message in
        order. A message that is still unanswered gets a temporary failure.
        """
        now_s = time.monotonic()
        self._results = {key: kept for key, kept in self._results.items() if kept[0] > now_s}
        keys = [(bank, self._key_of(message)) for message in messages]
        found = {key: self._results.pop(key)[1] for key in keys if key in self._results}
        left = {key: it for key, it in zip(keys, messages, strict=True) if key not in found}
        if left and bank not in self._overdue.values():
            task = asyncio.ensure_future(call(list(left.values())))
            self.running.add(task)
            task.add_done_callback(self.running.discard)
            await asyncio.wait([task], timeout=self._wait_s + WAIT_PER_MESSAGE_S * len(left))
            if task.done():
                found |= zip(left, task.result(), strict=True)
            else:
                self._overdue[task] = bank
                task.add_done_callback(partial(self._collect, list(left), now_s + KEPT_S))
        return [found.get(key, _SLOW) for key in keys]

    def _collect(
        self,
        keys: Sequence[Hashable],
        until_s: float,
        task: asyncio.Future[list[R | DeliveryFailure]],
    ) -> None:
        del self._overdue[task]
        if not task.cancelled():
            for key, result in zip(keys, task.result(), strict=True):
                self._results[key] = until_s, result
