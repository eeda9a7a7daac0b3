"""Lets envelopes that arrive together share their reads and commits, whichever banks sent them."""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Collection, Sequence
from contextlib import suppress
from typing import Final, Generic, TypeVar

from tallystick.services.iso.scheduler import group_envelopes
from tallystick.services.iso.store.call_batcher import CallBatcher

ENVELOPES_MAX: Final = 64
"""Maximum number of envelopes in a group."""
PAUSE_S_MAX: Final = 0.03
"""The longest that envelopes collect after a group has ended."""

Item = TypeVar("Item")
Result = TypeVar("Result")


class EnvelopeGroups(Generic[Item, Result]):
    """Runs one step for a group of envelopes at a time. Each gets the result that it would get
    alone.
    """

    def __init__(
        self,
        process: Callable[[Sequence[Item]], Awaitable[Sequence[Result]]],
        get_ids: Callable[[Item], Collection[bytes]],
    ) -> None:
        """`process` returns each envelope's result, and must be safe to repeat. No message id
        occurs twice in one call.
        """
        self._process = process
        self._get_ids = get_ids
        self._calls = CallBatcher(self._process_groups, ENVELOPES_MAX, PAUSE_S_MAX)

    async def submit(self, envelope: Item) -> Result:
        """Return an envelope's result, or raise its own error."""
        return await self._calls.submit(envelope)

    async def _process_groups(
        self, envelopes: Sequence[Item]
    ) -> AsyncGenerator[Result | Exception, None]:
        for group in group_envelopes(envelopes, self._get_ids):
            for result in await self._process_group(group):
                yield result

    async def _process_group(self, group: Sequence[Item]) -> Sequence[Result | Exception]:
        if len(group) > 1:
            with suppress(Exception):  # it recurs below, for the envelope that causes it
                return await self._process(group)
        return await asyncio.gather(*map(self._process_alone, group))

    async def _process_alone(self, envelope: Item) -> Result | Exception:
        try:
            return (await self._process([envelope]))[0]
        except Exception as error:  # noqa: BLE001  # the envelope's request raises it
            return error
