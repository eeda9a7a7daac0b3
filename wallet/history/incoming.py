"""Payments as they come in, each with its verified receipt.

    async for payment in wallet.incoming():             # from now on, for ever
        ...
    async with wallet.incoming() as payments:           # from this line on, whatever happens before the first look
        ...
        payment = await anext(payments)

The books only say where to look: what an app gets is what the receipt proves (`receipt_checks`), and each payment once.
"""

import logging
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing
from typing import TYPE_CHECKING, Self
from urllib.parse import urlencode

from tallystick.wallet.history.entries import STATUSES, Entry, entry_of, place_from
from tallystick.wallet.history.receipt_checks import proven

if TYPE_CHECKING:
    from tallystick.network.wire.ids import AccountId
    from tallystick.wallet.history.event_stream import Listening
    from tallystick.wallet.verification.response_checks import Checker

log = logging.getLogger("tallystick.wallet")


def stream_path(account: "AccountId") -> str:
    """Where the books tell what happens to an account."""
    return f"/v1/accounts/{account.hex()}/stream"


class Incoming:
    """An iterator over payments that may still come. Closed by `async with`, or by `aclose`."""

    def __init__(
        self,
        begin: Callable[[str | None], AsyncGenerator[Entry]],
        newest: Callable[[], Awaitable[str]],
        after: str | None,
    ) -> None:
        """`begin` gives what stands behind a place; `newest` is the place of this moment."""
        self._begin = begin
        self._newest = newest
        self._after = after
        self._payments: AsyncGenerator[Entry] | None = None

    @property
    def place(self) -> str | None:
        """Where to go on after a restart: the last payment's place, and before the first one that of the moment in which `async with` or the
        loop began. None before that, if no place was given."""
        return self._after

    async def __aenter__(self) -> Self:
        if self._after is None:
            self._after = await self._newest()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Entry:
        if self._payments is None:
            await self.__aenter__()
            self._payments = self._begin(self._after)
        try:
            payment = await anext(self._payments)
        except StopAsyncIteration:
            raise
        except BaseException:
            # An error or a time-out has ended the stream. Whoever asks again goes on from the same place, and does not hear "no more".
            self._payments = None
            raise
        self._after = payment.place
        return payment

    async def aclose(self) -> None:
        """End the stream."""
        if self._payments is not None:
            await self._payments.aclose()


async def incoming(
    listening: "Listening",
    checker: "Checker",
    account: "AccountId",
    after: str | None,
    asset: str | None,
    receipts: bool,
    min_height: int = 0,
) -> AsyncGenerator[Entry]:
    """What comes into an account behind the place `after`, None: from now on. `Untrusted` if the books tell a payment that no receipt
    proves. What they tell once more, or from before that place, is passed over: each payment is given once."""
    query = {"receipts": "true" if receipts else "", "min_height": min_height}
    text = urlencode({name: value for name, value in query.items() if value})
    path = stream_path(account) + (f"?{text}" if text else "")
    last = (-1, -1) if after is None else place_from(after)
    async with aclosing(listening.lines(path, after)) as lines:
        async for line in lines:
            entry = entry_of(line)
            if entry.status in STATUSES and not _is_wanted(entry, asset):
                continue
            if receipts:
                entry = proven(checker, account, line)
            if entry.status not in STATUSES:
                log.warning("skipped entry %s: upgrade tallystick to read it", entry.place)
            elif _is_wanted(entry, asset) and (place := place_from(entry.place)) > last:
                last = place
                yield entry


def _is_wanted(entry: Entry, asset: str | None) -> bool:
    return entry.received and asset in (None, entry.asset)
