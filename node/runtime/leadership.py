"""Validator-only operations: quorum reads and leadership transfer.

This module sets their timeouts and limits concurrent reads. `core.sync.quorum_reads` establishes
that a read is up to date, and `consensus` chooses the leader.
"""

import asyncio
import contextlib
from collections.abc import Callable, Iterator

import structlog

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import NodeId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Ready
from tallystick.node.core.events import ClientGone, Event, HandOver, ReadAtQuorum
from tallystick.node.runtime.upgrade_readiness import ReadinessSigner

READS_MAX = 8_192
"""Maximum concurrent quorum reads. The core serves all of them with one request to the other
validators.
"""

READ_SECONDS = 5.0
"""Timeout for a quorum read, long enough for an election plus a block that the read must
include.
"""

HAND_OVER_SECONDS = 2.0
"""Timeout for a leadership transfer, long enough for two elections on a busy machine. After that, a
stopping node exits without transferring.
"""

TRANSFER_POLL_S = 0.005
"""Polling interval during a leadership transfer. Polling is acceptable because a process transfers
leadership about once in its lifetime.
"""

_log = structlog.get_logger("leadership")


class Leadership:
    """The part of `Driver` that handles quorum reads and leadership transfer."""

    def __init__(
        self,
        step: Callable[[Event], None],
        leads: Callable[[], bool],
        tokens: Iterator[int],
        why_not: Callable[[], str | None],
    ) -> None:
        """Create the handler for quorum reads and leadership transfer from callbacks into the
        node's event loop.

        `step` sends an event to the core, `leads` reports whether this validator is the leader, and
        `why_not` returns why the node is not running, or None.
        """
        self._step = step
        self._leads = leads
        self._tokens = tokens
        self._why_not = why_not
        self._reads: dict[int, asyncio.Future[None]] = {}
        self.readiness: ReadinessSigner | None = None
        """Signs readiness for a protocol level, or None if this node cannot sign."""

    async def read_at_quorum(self, timeout_s: float = READ_SECONDS) -> None:
        """Wait until the local certified ledger includes every block that was final on any node at
        the time of the call.

        Raises `Refused` with NOT_CONFIRMED if no quorum responds in time. The local ledger may then
        be stale.
        """
        self._check_running()
        if len(self._reads) >= READS_MAX:
            raise Refused(RejectReason.OVERLOADED, reads_max=READS_MAX)
        token = next(self._tokens)
        future = asyncio.get_running_loop().create_future()
        self._reads[token] = future
        try:
            self._step(ReadAtQuorum(token))
            async with asyncio.timeout(timeout_s):
                await future
        except TimeoutError:
            raise Refused(RejectReason.NOT_CONFIRMED) from None
        finally:
            del self._reads[token]
            if future.cancelled():
                self._step(ClientGone(token))

    def readable(self, token: int) -> None:
        """Resume a waiting read, because a quorum has confirmed that this node is up to date.

        `token` identifies the read. Does nothing if the read is no longer waiting.
        """
        reading = self._reads.get(token)
        if reading is not None and not reading.done():
            reading.set_result(None)

    def abandon(self, sentence: str) -> None:
        """Refuse all waiting readers with NOT_READY, because the node is stopping."""
        for reading in self._reads.values():
            if not reading.done():
                reading.set_exception(Refused(RejectReason.NOT_READY, sentence))

    async def hand_over(self, to: NodeId | None, timeout_s: float = HAND_OVER_SECONDS) -> bool:
        """Transfer leadership to validator `to`, or to any validator if None, and return whether
        that succeeded in time. Raises `Refused` with NOT_LEADER if this validator is not the
        leader.
        """
        self._check_running()
        if not self._leads():
            raise Refused(RejectReason.NOT_LEADER)
        self._step(HandOver(to))
        looks = int(timeout_s / TRANSFER_POLL_S)
        while self._leads() and looks:
            looks -= 1
            await asyncio.sleep(TRANSFER_POLL_S)
        return not self._leads()

    async def ready_for(self, level: int) -> Ready:
        """Return this validator's signed statement that it is ready for a protocol level. Raises
        `Refused` with NOT_READY or WRONG_LEVEL.
        """
        self._check_running()
        if self.readiness is None:
            raise Refused(RejectReason.NOT_READY, "this node has no vote key")
        return self.readiness.ready_for(level)

    async def resign(self) -> None:
        """Transfer leadership before shutdown if this validator is the leader, so that the others
        need not wait for a timeout. Never raises `Refused`.
        """
        with contextlib.suppress(Refused):
            took_over = await self.hand_over(None)
            _log.info("handed over before the stop", took_over=took_over)

    def _check_running(self) -> None:
        sentence = self._why_not()
        if sentence is not None:
            raise Refused(RejectReason.NOT_READY, sentence)
