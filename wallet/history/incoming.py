"""A stream of incoming payments, each with its verified receipt.

    async for payment in wallet.incoming():    # starts at the first iteration
        ...

    async with wallet.incoming() as payments:  # starts here, so no later payment is missed
        ...
        payment = await anext(payments)

The books service only locates the payments. The application gets what each receipt proves, and gets
each payment once. An entry that cannot be verified is reported, but never as a payment.
"""

from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing
from typing import TYPE_CHECKING, Self
from urllib.parse import urlencode

from tallystick.network.wire.ids import AccountId
from tallystick.wallet.history.cursors import Cursor, parse_cursor
from tallystick.wallet.history.entries import STATUSES, Entry, entry_sort_key, line_to_entry
from tallystick.wallet.history.receipt_checks import (
    log_unverifiable_entry,
    mark_as_unknown,
    verify_history_line,
)

if TYPE_CHECKING:
    from tallystick.wallet.history.event_stream import BooksEventStream
    from tallystick.wallet.verification.response_checks import Checker


def stream_path(account: AccountId) -> str:
    """Return the URL path of an account's event stream."""
    return f"/v1/accounts/{account.hex()}/stream"


class Incoming:
    """An infinite asynchronous iterator over incoming payments.

    Close the iterator by calling `aclose`, or use it in an `async with` block.
    """

    def __init__(
        self,
        begin: Callable[[str | None], AsyncGenerator[Entry]],
        newest: Callable[[], Awaitable[str]],
        after: str | None,
    ) -> None:
        """Create a stream. Applications use `Wallet.incoming` instead.

        Args:
            begin: Opens a stream of the payments after a position.
            newest: Returns the current position.
            after: The starting position, or None to start at the current one.
        """
        self._open_stream = begin
        self._fetch_latest_position = newest
        self._after = after
        self._payments: AsyncGenerator[Entry] | None = None

    @property
    def place(self) -> str | None:
        """The position to resume from after a restart.

        It is the last payment's position or, before the first payment, the position at which the
        stream started. It is None until the stream starts, unless `after` was given. Entries
        that cannot be verified do not advance it, because their position is unproven.
        """
        return self._after

    async def __aenter__(self) -> Self:
        if self._after is None:
            self._after = await self._fetch_latest_position()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Entry:
        if self._payments is None:
            await self.__aenter__()
            self._payments = self._open_stream(self._after)
        try:
            payment = await anext(self._payments)
        except StopAsyncIteration:
            raise
        except BaseException:
            # An error or timeout ended the generator. Drop it, so that the next call resumes from
            # the same position instead of stopping the iteration.
            self._payments = None
            raise
        if payment.received:
            self._after = payment.place
        return payment

    async def aclose(self) -> None:
        """Close the stream."""
        if self._payments is not None:
            await self._payments.aclose()


async def stream_incoming(
    stream: "BooksEventStream",
    checker: "Checker",
    account: AccountId,
    after: str | None,
    asset: str | None,
    receipts: bool,
    min_height: int = 0,
    include_unknown: bool = False,
) -> AsyncGenerator[Entry]:
    """Yield the payments into an account after the position `after`, or from now on if that is
    None.

    Duplicates and earlier entries are skipped, so each payment is yielded once. Raises `Untrusted`
    if a payment does not match its receipt. An entry that cannot be verified is logged, and with
    `include_unknown` it is also yielded, whatever asset it claims.
    """
    query = {"receipts": "true" if receipts else "", "min_height": min_height}
    query_string = urlencode({name: value for name, value in query.items() if value})
    path = stream_path(account) + (f"?{query_string}" if query_string else "")
    last_position = Cursor(-1, -1, 0) if after is None else parse_cursor(after)
    last_logged_position = None
    async with aclosing(stream.stream_lines(path, after)) as lines:
        async for line in lines:
            entry = line_to_entry(line)
            if entry.status in STATUSES and not _is_received_in_asset(entry, asset):
                continue
            if receipts:
                entry = await checker.run(verify_history_line, checker, account, line)
            position = entry_sort_key(entry)
            if position <= last_position:
                continue
            if _is_received_in_asset(entry, asset):
                last_position = position
                yield entry
            elif entry.status not in STATUSES and position != last_logged_position:
                # Keep `last_position`, or a false position could hide the real payments before it.
                last_logged_position = position
                log_unverifiable_entry(entry)
                if include_unknown:
                    yield mark_as_unknown(entry)


def _is_received_in_asset(entry: Entry, asset: str | None) -> bool:
    return entry.received and asset in (None, entry.asset)
