"""The size-limited queue of outgoing frames for one peer.

There are two classes of frames. Reliable frames (those sent with `promise`, and all consensus and
session frames) are never dropped silently. If one does not fit, the outbox is marked as overrun and
the connection must be closed, because a peer that reconnects and resynchronizes is better off than
one that misses frames unknowingly. All other frames, such as transaction bodies, requests and
responses, are best-effort: when the queue is full, the oldest are dropped and counted. No frame
supersedes another.

Frames are sent in order as long as they fit in one message. Under backlog, reliable frames go
first. This module performs no I/O.
"""

from collections import deque

from tallystick.network.wire.frames import Channel, fits_in_message

OUTBOX_BYTES_MAX = 64 * 1024 * 1024
"""The maximum bytes queued per peer: about a minute of transactions, or four catch-up responses."""

OUTBOX_FRAMES_MAX = 20_000
"""The maximum frames queued per peer: ten seconds of votes at 500 blocks/s, plus transactions."""

MESSAGE_BYTES = 1024 * 1024
"""The target message size, which keeps a vote from waiting behind more than one megabyte."""

_RELIABLE = frozenset((Channel.CONSENSUS, Channel.SESSION))


class Outbox:
    """The outgoing frame queue of one connection. Each new connection starts with an empty one."""

    __slots__ = (
        "_best_effort",
        "_bytes_max",
        "_frames_max",
        "_reliable",
        "_sequence",
        "_size",
        "dropped",
        "overrun",
    )

    def __init__(
        self, bytes_max: int = OUTBOX_BYTES_MAX, frames_max: int = OUTBOX_FRAMES_MAX
    ) -> None:
        self._bytes_max = bytes_max
        self._frames_max = frames_max
        self._reliable: deque[tuple[int, bytes]] = deque()
        self._best_effort: deque[tuple[int, bytes]] = deque()
        self._sequence = 0
        self._size = 0
        self.dropped = 0
        """The number of best-effort frames that were dropped."""
        self.overrun = False
        """True if a reliable frame did not fit. The connection must then be closed."""

    def __len__(self) -> int:
        return len(self._reliable) + len(self._best_effort)

    @property
    def size(self) -> int:
        """The number of bytes queued."""
        return self._size

    def put(self, frame: bytes, reliable: bool) -> None:
        """Queue a frame, dropping the oldest best-effort frames if the queue is full."""
        is_reliable = reliable or frame[0] in _RELIABLE
        if not self._has_capacity(len(frame)):
            self._evict_best_effort(len(frame))
            if not self._has_capacity(len(frame)):
                if is_reliable:
                    self.overrun = True
                else:
                    self.dropped += 1
                return
        self._sequence += 1
        self._size += len(frame)
        queue = self._reliable if is_reliable else self._best_effort
        queue.append((self._sequence, frame))

    def take_batch(self) -> list[bytes]:
        """Remove and return the frames for the next message, or none if nothing is queued."""
        if len(self._reliable) + len(self._best_effort) == 1:  # the usual case: a single vote
            self._size = 0
            _, frame = (self._reliable or self._best_effort).pop()
            return [frame]
        frames: list[bytes] = []
        size = 0
        has_backlog = self._size > MESSAGE_BYTES
        while queue := self._select_queue(has_backlog):
            _, frame = queue[0]
            exceeds_size = size + len(frame) > MESSAGE_BYTES
            if frames and (exceeds_size or not fits_in_message(len(frames), size, frame)):
                break
            queue.popleft()
            frames.append(frame)
            size += 4 + len(frame)  # including the length prefix
            self._size -= len(frame)
        return frames

    def _select_queue(self, has_backlog: bool) -> deque[tuple[int, bytes]]:
        """Return the queue from which the next frame is sent."""
        if not self._reliable:
            return self._best_effort
        if has_backlog or not self._best_effort:
            return self._reliable
        return (
            self._reliable if self._reliable[0][0] < self._best_effort[0][0] else self._best_effort
        )

    def _has_capacity(self, size: int) -> bool:
        frames = len(self._reliable) + len(self._best_effort)
        return frames < self._frames_max and self._size + size <= self._bytes_max

    def _evict_best_effort(self, size: int) -> None:
        while self._best_effort and not self._has_capacity(size):
            _, frame = self._best_effort.popleft()
            self._size -= len(frame)
            self.dropped += 1
