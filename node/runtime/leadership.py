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
        is_leader: Callable[[], bool],
        tokens: Iterator[int],
        not_running_reason: Callable[[], str | None],
    ) -> None:
        """Create the handler for quorum reads and leadership transfer from callbacks into the
        node's event loop.

        `step` sends an event to the core, `is_leader` reports whether this validator is the leader,
        and `not_running_reason` returns why the node is not running, or None.
        """
        self._step = step
        self._is_leader = is_leader
        self._tokens = tokens
        self._not_running_reason = not_running_reason
        self._pending_reads: dict[int, asyncio.Future[None]] = {}
        self.readiness: ReadinessSigner | None = None
        """Signs readiness for a protocol level, or None if this node cannot sign."""

    async def confirm_quorum_read(self, timeout_s: float = READ_SECONDS) -> None:
        """Wait until the local certified ledger includes every block that was final on any node at
        the time of the call.

        Raises `Refused` with NOT_CONFIRMED if no quorum responds in time. The local ledger may then
        be stale.
        """
        self._check_running()
        if len(self._pending_reads) >= READS_MAX:
            raise Refused(RejectReason.OVERLOADED, reads_max=READS_MAX)
        token = next(self._tokens)
        future = asyncio.get_running_loop().create_future()
        self._pending_reads[token] = future
        try:
            self._step(ReadAtQuorum(token))
            async with asyncio.timeout(timeout_s):
                await future
        except TimeoutError:
            raise Refused(RejectReason.NOT_CONFIRMED) from None
        finally:
            del self._pending_reads[token]
            if future.cancelled():
                self._step(ClientGone(token))

    def on_read_confirmed(self, token: int) -> None:
        """Resume a waiting read, because a quorum has confirmed that this node is up to date.

        `token` identifies the read. Does nothing if the read is no longer waiting.
        """
        future = self._pending_reads.get(token)
        if future is not None and not future.done():
            future.set_result(None)

    def fail_all(self, reason: str) -> None:
        """Refuse all waiting readers with NOT_READY, because the node is stopping."""
        for future in self._pending_reads.values():
            if not future.done():
                future.set_exception(Refused(RejectReason.NOT_READY, reason))

    async def hand_over(self, target: NodeId | None, timeout_s: float = HAND_OVER_SECONDS) -> bool:
        """Transfer leadership to validator `target`, or to any validator if None, and return
        whether that succeeded in time. Raises `Refused` with NOT_LEADER if this validator is not
        the leader.
        """
        self._check_running()
        if not self._is_leader():
            raise Refused(RejectReason.NOT_LEADER)
        self._step(HandOver(target))
        polls_left = int(timeout_s / TRANSFER_POLL_S)
        while self._is_leader() and polls_left:
            polls_left -= 1
            await asyncio.sleep(TRANSFER_POLL_S)
        return not self._is_leader()

    async def sign_level_readiness(self, level: int) -> Ready:
        """Return this validator's signed statement that it is ready for a protocol level. Raises
        `Refused` with NOT_READY or WRONG_LEVEL.
        """
        self._check_running()
        if self.readiness is None:
            raise Refused(RejectReason.NOT_READY, "this node has no vote key")
        return self.readiness.sign_readiness(level)

    async def resign(self) -> None:
        """Transfer leadership before shutdown if this validator is the leader, so that the others
        need not wait for a timeout. Never raises `Refused`.
        """
        with contextlib.suppress(Refused):
            transferred = await self.hand_over(None)
            _log.info("handed over before the stop", took_over=transferred)

    def _check_running(self) -> None:
        reason = self._not_running_reason()
        if reason is not None:
            raise Refused(RejectReason.NOT_READY, reason)
