"""Downloads a ledger snapshot from the validators. It first fetches the block history, without
transactions, from all of them in rotation, and then the latest state from one of them.

A block without its transactions is called an outline (`BlockOutline`). This module selects peers,
drops those that send invalid data, and resumes interrupted downloads. `snapshot_import` verifies
the data and `procedure` manages the staging folder.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Protocol

import structlog

from tallystick.network.proofs.quorum_certificates import Certificate, Verify
from tallystick.network.proofs.receipts import EpochStep
from tallystick.network.proofs.validator_set import MemberSet
from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.ids import NodeId
from tallystick.network.wire.keys import verify_vote
from tallystick.node.core.ledger import schema
from tallystick.node.core.messages import (
    BelowSnapshot,
    CatchUpMessage,
    HorizonRequest,
    HorizonResponse,
    Outlines,
    OutlinesRequest,
    RetryLater,
    StateChunk,
    StateGone,
    StateRequest,
)
from tallystick.node.maintenance.join.snapshot_import import BoundaryTooRecent, SnapshotBuilder
from tallystick.node.maintenance.ports import WritableStore
from tallystick.node.maintenance.prune.block_completion import LocalBlocks
from tallystick.node.maintenance.verify.checked_reads import Damaged
from tallystick.node.maintenance.verify.findings import Progress, silent

FAILURES_MAX = 24
"""Consecutive failed requests after which the download gives up: six for each of four
validators.
"""


WAITED_MS_MAX = 20_000
"""Maximum total wait for a validator that responds with "retry later". An honest validator serving
four nodes asks for less than 200 ms at a time.
"""


PAUSE_MS_MIN = 10
"""Minimum delay before retrying, whatever delay the validator requested."""


HEIGHT_MAX = 2**63 - 1


_log = structlog.get_logger("join")


class SnapshotSources(Protocol):
    """The validators from which a snapshot can be requested."""

    async def members(self) -> list[NodeId]:
        """Return the sorted ids of the connected validators, or an empty list if none connects in
        time.
        """
        ...

    async def ask(self, peer: NodeId, question: CatchUpMessage) -> CatchUpMessage | None:
        """Send a request to `peer` and return its response, or None on timeout."""
        ...


@dataclass(slots=True)
class SnapshotFetcher:
    """Downloads a snapshot into `target`, resuming any earlier partial download."""

    genesis: Genesis
    target: WritableStore
    sources: SnapshotSources
    progress: Progress = silent
    verify: Verify = verify_vote
    sleep: Callable[[float], Awaitable[None]] = asyncio.sleep
    own: LocalBlocks | None = None
    """What remains of this node's ledger. The new ledger starts at the same height and uses it for
    blocks that the validators have pruned.
    """
    dropped: dict[NodeId, str] = field(default_factory=dict)
    """Validators that sent invalid data, with the reason. They are not contacted again."""
    _silent: set[NodeId] = field(default_factory=set)
    """Validators whose last request timed out. They are retried only when no others remain."""
    _horizon_from: NodeId | None = None
    """The validator that supplied the target's pruning boundary during this run, if any."""
    _turn: int = 0
    _failures: int = 0

    async def run(self) -> int:
        """Download the snapshot and return its height, or 0 if no validator has a block. Raises
        `OperationalError` if no validator can currently supply the rest.
        """
        if self.target.get(schema.FINAL) is not None:
            return int.from_bytes((self.target.get(schema.FINAL) or b"")[:8], "big")
        made = SnapshotBuilder(self.genesis, self.target, self.verify)
        while True:
            source = await self._resumed(made)
            try:
                if source is None:
                    source = await self._start_state_download(made)
            except BoundaryTooRecent as late:
                self._abandon_boundary(made, late)
                continue
            if source is None:
                return 0
            if await self._rows(made, source):
                return made.height

    # Blocks

    async def _begin_at_own(self, made: SnapshotBuilder, own: LocalBlocks) -> None:
        """Start the download at the first block of this node's old ledger, or failing that, after
        its last archived block. This avoids a gap in the node's block archive.
        """
        begins = own.beginning(made.genesis_link)
        if begins is None:
            return
        (horizon,) = begins
        for steps in await self._steps_to(0 if horizon is None else horizon.epoch, own):
            with suppress(Refused):  # damaged locally, or invalid
                made.begin(horizon, steps)
                run = own.outlines(made.height + 1)
                if run is not None and made.take_outlines(run):
                    return
            for peer in await self.sources.members():
                with suppress(Refused):
                    made.begin(horizon, steps)
                    answer = await self._asked(peer, OutlinesRequest(made.height + 1, HEIGHT_MAX))
                    if isinstance(answer, Outlines) and made.take_outlines(answer):
                        return
        made.begin(None)

    async def _steps_to(self, epoch: int, own: LocalBlocks) -> list[Sequence[EpochStep]]:
        """Collect the history of validator set changes up to `epoch` from the local disk and from
        each peer. Return all versions, unverified, with the local one first.
        """
        found: list[Sequence[EpochStep]] = []
        if (steps := own.steps(epoch)) is not None:
            found.append(steps)
        for peer in await self.sources.members() if epoch else []:
            answer = await self._asked(peer, HorizonRequest())
            if isinstance(answer, HorizonResponse) and len(answer.epochs) >= epoch:
                found.append(answer.epochs[:epoch])
        return found

    def _take_own(self, made: SnapshotBuilder, whole_from: int) -> bool:
        """Load blocks that a peer has pruned from this node's old ledger or archive instead. Return
        whether any block was loaded.

        `whole_from` is the first height that the peer still has.
        """
        before = made.height
        while self.own is not None and made.height + 1 < whole_from:
            run = self.own.outlines(made.height + 1)
            try:
                if run is None or not made.take_outlines(run):
                    break
            except Refused:
                break
        return made.height > before

    async def _begin_at_horizon(self, made: SnapshotBuilder) -> bool:
        """Start the download at the oldest block that an honest validator has not pruned. Return
        False if no validator supplies valid blocks.

        A faulty validator may report a pruning boundary that is too high or too low. The number of
        tolerated faults is unknown until the current validator set is known, so a boundary that
        turns out to be too high is abandoned later (`_abandon_boundary`).
        """
        given: list[tuple[int, NodeId, HorizonResponse]] = []
        for peer in await self.sources.members():
            if peer not in self.dropped and peer not in self._silent:
                answer = await self._asked(peer, HorizonRequest())
                if isinstance(answer, HorizonResponse):
                    first = 1 if answer.horizon is None else answer.horizon.first
                    given.append((first, peer, answer))
        given.sort(key=lambda each: each[:2], reverse=True)
        liars = max(MemberSet.from_genesis(self.genesis).faults, (len(given) - 1) // 3)
        likely = min(liars, len(given) - 1)
        for first, peer, answer in given[likely:] + given[:likely][::-1]:
            try:
                made.begin(answer.horizon, answer.epochs)
                run = await self._asked(peer, OutlinesRequest(first, HEIGHT_MAX))
                if isinstance(run, Outlines) and made.take_outlines(run):
                    self._horizon_from = None if answer.horizon is None else peer
                    return True
            except Refused as refused:
                self._drop(peer, refused)
            made.begin(None)
        return False

    def _abandon_boundary(self, made: SnapshotBuilder, late: BoundaryTooRecent) -> None:
        """Discard a download that started at too recent a block, and stop using the source that
        suggested this starting point.
        """
        if self._horizon_from is not None:
            self.dropped[self._horizon_from] = str(late)
            _log.warning("source dropped", source=self._horizon_from, why=str(late))
        elif self.own is not None:
            _log.warning("begins where members do", why=str(late))
            self.own = None
        else:
            self._failed()
        self._horizon_from = None
        made.start_over()

    async def _outlines(self, made: SnapshotBuilder, anchor: Certificate | None) -> None:
        """Download the block history, without transactions, up to the height of the given quorum
        certificate. If there is no certificate, continue until no validator has more blocks.
        """
        last = HEIGHT_MAX if anchor is None else anchor.height
        passed = set(self._silent) if made.height else set()
        """Validators whose last response contained no blocks."""
        pruned: set[NodeId] = set()
        """Validators that have pruned the next blocks."""
        if self.own is not None and not made.height:
            await self._begin_at_own(made, self.own)
        while made.height < last:
            peer = await self._next_peer(passed)
            if peer is not None:
                if not await self._outlines_of(peer, made, anchor, pruned):
                    passed.add(peer)
            elif anchor is not None:
                passed.clear()
            else:
                return

    async def _outlines_of(
        self, peer: NodeId, made: SnapshotBuilder, anchor: Certificate | None, pruned: set[NodeId]
    ) -> bool:
        """Download the next blocks, without their transactions, from one validator. Return False if
        it supplied no valid blocks.
        """
        asked = OutlinesRequest(made.height + 1, HEIGHT_MAX if anchor is None else anchor.height)
        answer = await self._asked(peer, asked)
        if isinstance(answer, BelowSnapshot):
            return await self._past_pruned(peer, made, answer.whole_from, pruned)
        if not isinstance(answer, Outlines) or answer.height != asked.height:
            self._failed()
            return False
        try:
            count = made.take_outlines(answer, anchor)
        except Refused as refused:
            self._drop(peer, refused)
            return False
        if count:
            self._failures = 0
            self.progress("blocks", made.height, max(made.height, answer.final_height))
        elif anchor is not None:
            self._failed()
        return count > 0

    async def _past_pruned(
        self, peer: NodeId, made: SnapshotBuilder, whole_from: int, pruned: set[NodeId]
    ) -> bool:
        """Continue the download after a validator reports that it has pruned the requested blocks.

        The blocks are loaded from local storage if possible. A download that has no blocks yet
        starts at the validators' pruning boundary instead. Returns False if neither works. Raises
        if no validator has the next block.
        """
        if self._take_own(made, whole_from):
            self._failures = 0
            return True
        if not made.height:
            if await self._begin_at_horizon(made):
                return True
        else:
            pruned.add(peer)
            if not {*await self.sources.members()} - {*self.dropped} - pruned:
                if self.own is not None:
                    raise BoundaryTooRecent(f"no validator has block {made.height + 1}")
                raise Damaged(f"the validators no longer have blocks below {whole_from}")
        self._failed()
        return False

    async def _next_peer(self, passed: set[NodeId]) -> NodeId | None:
        """Pick the next validator to download from, in rotation, or return None if all have been
        tried.

        Skips the validators in `passed` and those that were dropped for sending invalid data.
        """
        while True:
            here = [each for each in await self.sources.members() if each not in self.dropped]
            if not here:
                self._failed()
                continue
            left = [each for each in here if each not in passed]
            if not left:
                return None
            self._turn += 1
            return left[self._turn % len(left)]

    # State

    async def _resumed(self, made: SnapshotBuilder) -> NodeId | None:
        """Return the validator that was serving an interrupted state download, if it is still
        connected.
        """
        taking = made.taking
        if taking is None:
            return None
        source = NodeId(taking[0])
        if source in await self.sources.members() and source not in self.dropped:
            _log.info("goes on", source=source, height=taking[1], chunk=taking[2])
            return source
        made.drop_state()
        return None

    async def _start_state_download(self, made: SnapshotBuilder) -> NodeId | None:
        """Download the block history, without transactions, and then start downloading the latest
        state. Return the validator that serves the state, or None if no validator has any block.
        """
        while True:
            await self._outlines(made, None)
            if made.height:
                peer = await self._next_peer(self._silent)
                if peer is None:
                    self._silent.clear()
                elif await self._state_of(peer, made):
                    return peer
            elif not self._silent:  # an unresponsive validator may have blocks
                return None

    async def _state_of(self, peer: NodeId, made: SnapshotBuilder) -> bool:
        """Start downloading the ledger state from one validator, first fetching any missing blocks
        up to that state's height. Return False if the validator offers no valid state.
        """
        answer = await self._asked(peer, StateRequest(0, 0))
        certificate = answer.certificate if isinstance(answer, StateChunk) else None
        if not isinstance(answer, StateChunk) or certificate is None:
            self._failed()
            return False
        if certificate.height < made.height:
            self._failed()  # it lags behind the others
            return False
        try:
            if certificate.height > made.height:
                made.check(certificate)
                await self._outlines(made, certificate)
            made.begin_state(certificate, peer, answer.rows)
        except Refused as refused:
            if certificate.epoch == made.epoch:
                self._drop(peer, refused)
            else:
                self._failed()  # the validator set changed in the meantime
            return False
        _log.info("takes the state", source=peer, height=made.height)
        return True

    async def _rows(self, made: SnapshotBuilder, source: NodeId) -> bool:
        """Download the state chunks from `source`. Return False if the state download must be
        restarted.
        """
        silent_once = False
        while (taking := made.taking) is not None:
            _, height, number = taking
            answer = await self._asked(source, StateRequest(height, number))
            if not isinstance(answer, StateChunk):
                self._failed()
                if isinstance(answer, StateGone) or silent_once:
                    _log.warning("state gone", source=source, height=height)
                    made.drop_state()
                silent_once = True
                continue
            try:
                if made.take_rows(answer):
                    made.finish()
                    return True
            except Refused as refused:
                self._drop(source, refused)
                made.drop_state()
                return False
            self._failures, silent_once = 0, False
            self.progress("state", number, 0)
        return False

    # Requests

    async def _asked(self, peer: NodeId, question: CatchUpMessage) -> CatchUpMessage | None:
        """Send a request and return the response, or None on timeout. Waits and retries if the
        validator is rate limiting.
        """
        waited_ms = 0
        self._silent.add(peer)
        while waited_ms <= WAITED_MS_MAX:
            answer = await self.sources.ask(peer, question)
            if answer is None:
                return None
            if not isinstance(answer, RetryLater):
                self._silent.remove(peer)
                return answer
            wait_ms = min(max(PAUSE_MS_MIN, answer.wait_ms), WAITED_MS_MAX)
            waited_ms += wait_ms
            await self.sleep(wait_ms / 1_000)
        return None

    def _failed(self) -> None:
        self._failures += 1
        if self._failures >= FAILURES_MAX:
            named = "; ".join(
                f"validator {peer}: {why}" for peer, why in sorted(self.dropped.items())
            )
            raise OperationalError(
                "no validator can currently supply the rest of the snapshot. Progress has "
                "been saved. Check that the validators are reachable and list this node as a "
                "peer, then run the command again"
                + (f". Dropped for sending invalid data: {named}" if named else "")
            )

    def _drop(self, peer: NodeId, refused: Refused) -> None:
        self.dropped[peer] = str(refused)
        _log.warning("source dropped", source=peer, code=refused.reason.code, why=refused.detail)
