"""The queue of signature checks, in which every source gets an equal share of bytes.

This is self-clocked fair queueing. A request waits for its own source's backlog, but for only about
one slice of any other source's.
"""

import asyncio
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from itertools import count
from typing import Final

from tallystick.node.core.effects import CheckBodies, CheckSource
from tallystick.node.core.events import BodiesChecked, BodyVerdict
from tallystick.node.runtime.signature_workers import SLICE_SIZE

SLICE_BYTES: Final = 96 * 1024
"""Larger requests are split. This fits `SLICE_SIZE` transfers, or at most 900 signatures."""


@dataclass(slots=True)
class _Job:
    request: CheckBodies
    verdicts: dict[int, Sequence[BodyVerdict]] = field(default_factory=dict)
    """The results so far, by the index at which their part starts."""


@dataclass(frozen=True, slots=True)
class RequestPart:
    """Consecutive transactions of one request."""

    job: _Job
    span: slice
    size: int

    def complete(self, verdicts: Sequence[BodyVerdict]) -> BodiesChecked | None:
        """Record this part's results, and return those of the request if it is now complete."""
        request, results = self.job.request, self.job.verdicts
        results[self.span.start] = verdicts
        if sum(map(len, results.values())) < len(request.bodies):
            return None
        ordered = [verdict for start in sorted(results) for verdict in results[start]]
        return BodiesChecked(request.token, tuple(ordered))


class CheckQueue:
    """The waiting requests. The core limits how many each source can have."""

    def __init__(self) -> None:
        self._parts: asyncio.PriorityQueue[tuple[int, int, RequestPart]] = asyncio.PriorityQueue()
        self._sequence = count()
        self._served_tag = 0
        self._last_tags: dict[CheckSource, int] = {}

    @property
    def is_empty(self) -> bool:
        return self._parts.empty()

    def put(self, request: CheckBodies) -> None:
        """Queue a request behind the earlier ones of its source."""
        tag = max(self._served_tag, self._last_tags.get(request.source, 0))
        for part in _split_request(request):
            tag += part.size
            self._parts.put_nowait((tag, next(self._sequence), part))
        self._last_tags[request.source] = tag

    async def take_slice(self) -> list[RequestPart]:
        """Wait for work. Small parts are combined, because a larger batch is cheaper to verify."""
        parts: list[RequestPart] = []
        body_count = size = 0
        while not parts or (body_count < SLICE_SIZE and size < SLICE_BYTES and not self.is_empty):
            self._served_tag, _, part = await self._parts.get()
            parts.append(part)
            body_count += part.span.stop - part.span.start
            size += part.size
        return parts


def _split_request(request: CheckBodies) -> Iterator[RequestPart]:
    """Yield a request's parts. The node's own stay whole, so that all workers share them."""
    job, start = _Job(request), 0
    size = sum(map(len, request.bodies))
    if size > SLICE_BYTES and request.source is not None:
        size = 0
        for index, raw in enumerate(request.bodies):
            if size >= SLICE_BYTES:
                yield RequestPart(job, slice(start, index), size)
                start, size = index, 0
            size += len(raw)
    yield RequestPart(job, slice(start, len(request.bodies)), size)
