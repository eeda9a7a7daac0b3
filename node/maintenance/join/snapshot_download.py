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

import structlog

from tallystick.common.errors import OperationalError
from tallystick.network.proofs.quorum_certificates import Certificate, Verify
from tallystick.network.proofs.receipts import EpochStep
from tallystick.network.proofs.validator_set import MemberSet
from tallystick.network.wire import bounds
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.ids import NodeId
from tallystick.network.wire.keys import verify_vote
from tallystick.node.core.ledger import schema
from tallystick.node.core.messages import (
    BelowSnapshot,
    CatchUpMessage,
    EpochsRequest,
    EpochsResponse,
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
from tallystick.node.maintenance.ports import SnapshotSources, WritableStore
from tallystick.node.maintenance.prune.block_completion import LocalBlocks
from tallystick.node.maintenance.verify.checked_reads import CorruptRowError
from tallystick.node.maintenance.verify.findings import Progress, ignore_progress
from tallystick.node.maintenance.verify.validator_sets import Epochs

FAILURES_MAX = 24
"""Consecutive failed requests after which the download stops: six for each of four validators."""


RETRY_WAIT_MS_MAX = 20_000
"""Maximum total wait for a validator that responds with "retry later". An honest validator serving
four nodes asks for less than 200 ms at a time.
"""


PAUSE_MS_MIN = 10
"""Minimum delay before retrying, whatever delay the validator requested."""


SLOW_RESPONSE_S = 0.25
"""A validator that takes longer to respond is asked less often."""


REST_FACTOR = 10
"""A slow validator is skipped for this multiple of its response time, if another can be asked."""


MINORITY_RANGES_MAX = 8
"""Ranges after which the validators that had no more blocks are considered again. A faulty one
could otherwise prolong the download forever, by serving each new block as it appears.
"""


STATE_SECONDS_MAX = 900.0
"""Time in which the first source must supply the state. An honest one sends about 900 MB in it.

The state is verified only as a whole, so a faulty source could send rows almost without end.
"""


STATE_TRANSACTIONS_PER_S = 1_000
"""This many certified transactions add a second, because each adds an entry to the state."""


STATE_SECONDS_GROWTH = 4
"""Factor by which that time grows for each further source, so that a state of any size arrives."""


RESTARTS_MAX = 3
"""How often one run starts again because the validators have pruned its next block."""


HEIGHT_MAX = 2**63 - 1


_log = structlog.get_logger("join")


class _NextBlockPruned(CorruptRowError):
    """The download cannot continue from its last block."""


def _read_loop_clock_s() -> float:
    return asyncio.get_running_loop().time()


@dataclass(slots=True)
class SnapshotFetcher:
    """Downloads a snapshot into `target`, resuming any earlier partial download."""

    genesis: Genesis
    target: WritableStore
    sources: SnapshotSources
    progress: Progress = ignore_progress
    verify: Verify = verify_vote
    sleep: Callable[[float], Awaitable[None]] = asyncio.sleep
    local_blocks: LocalBlocks | None = None
    """What remains of this node's ledger. The new ledger starts at the same height and uses it for
    blocks that the validators have pruned.
    """
    clock_s: Callable[[], float] = _read_loop_clock_s
    dropped_peers: dict[NodeId, str] = field(default_factory=dict)
    """Validators that sent invalid data, with the reason. They are not contacted again."""
    _unresponsive: set[NodeId] = field(default_factory=set)
    """Validators whose last request timed out. They are retried only when no others remain."""
    _boundary_source: NodeId | None = None
    """The validator that supplied the target's pruning boundary during this run, if any."""
    _resting_until_s: dict[NodeId, float] = field(default_factory=dict)
    """When each slow validator returns to the rotation."""
    _first_heights: dict[NodeId, int] = field(default_factory=dict)
    """The first block that each validator claims to have, if it has refused an earlier one."""
    _tried_state_sources: set[NodeId] = field(default_factory=set)
    """Validators that were asked for the state. Each gets one attempt before any gets another."""
    _state_time_factor: int = 1
    _restarts: int = 0
    _turn: int = 0
    _failures: int = 0

    async def run(self) -> int:
        """Download the snapshot and return its height, or 0 if no validator has a block. Raises
        `OperationalError` if no validator can currently supply the rest.
        """
        final_row = self.target.get(schema.FINAL)
        if final_row is not None:  # an earlier run completed the download
            return int.from_bytes(final_row[:8], "big")
        builder = SnapshotBuilder(self.genesis, self.target, self.verify)
        while True:
            source = await self._find_resumable_source(builder)
            try:
                if source is None:
                    source = await self._start_state_download(builder)
            except BoundaryTooRecent as error:
                self._discard_download_and_source(builder, error)
                continue
            except _NextBlockPruned as error:
                await self._restart_at_pruning_boundary(builder, error)
                continue
            if source is None:
                return 0
            if await self._download_state_chunks(builder, source):
                return builder.height

    # Blocks

    async def _begin_from_local_blocks(
        self, builder: SnapshotBuilder, local_blocks: LocalBlocks
    ) -> None:
        """Start the download at the first block of this node's old ledger, or failing that, after
        its last archived block. This avoids a gap in the node's block archive.
        """
        starting_point = local_blocks.find_history_start(builder.genesis_link)
        if starting_point is None:
            return
        (boundary,) = starting_point
        epoch = 0 if boundary is None else boundary.epoch
        for steps in await self._collect_epoch_steps(epoch, local_blocks):
            with suppress(Refused):  # damaged locally, or invalid
                builder.set_starting_point(boundary, steps)
                outlines = local_blocks.read_outlines(builder.height + 1)
                if outlines is not None and builder.import_outlines(outlines):
                    return
            for peer in await self.sources.list_validators():
                with suppress(Refused):
                    builder.set_starting_point(boundary, steps)
                    response = await self._request_with_retry(
                        peer, OutlinesRequest(builder.height + 1, HEIGHT_MAX)
                    )
                    if isinstance(response, Outlines) and builder.import_outlines(response):
                        return
        builder.set_starting_point(None)

    async def _collect_epoch_steps(
        self, epoch: int, local_blocks: LocalBlocks
    ) -> list[Sequence[EpochStep]]:
        """Collect the history of validator set changes up to `epoch` from the local disk and from
        each peer. Return all versions, unverified, with the local one first.
        """
        candidates: list[Sequence[EpochStep]] = []
        if (steps := local_blocks.read_epoch_steps(epoch)) is not None:
            candidates.append(steps)
        peers = await self.sources.list_validators() if epoch else []
        for peer in peers:
            response = await self._request_with_retry(peer, HorizonRequest())
            if isinstance(response, HorizonResponse):
                with suppress(Refused):
                    steps = await self._complete_epoch_steps(peer, response.epochs, epoch)
                    if len(steps) >= epoch:
                        candidates.append(steps[:epoch])
        return candidates

    async def _complete_epoch_steps(
        self, peer: NodeId, first_steps: Sequence[EpochStep], epoch: int
    ) -> list[EpochStep]:
        """Return `first_steps` and the peer's later validator set changes, up to `epoch`.

        Raises `Refused` for a forged change, so that a peer cannot send pages forever.
        """
        steps = list(first_steps)
        page = first_steps
        epochs = Epochs(self.genesis, self.verify)
        while len(page) == bounds.EPOCHS_PROVEN_MAX and len(steps) < epoch:
            for step in page:
                epochs.apply_epoch_step(step)
            if page[-1].members.epoch != len(steps):
                break
            response = await self._request_with_retry(peer, EpochsRequest(len(steps) + 1))
            page = response.epochs if isinstance(response, EpochsResponse) else ()
            steps += page[: epoch - len(steps)]
        return steps

    def _load_local_blocks(self, builder: SnapshotBuilder, first_available: int) -> bool:
        """Load blocks that a peer has pruned from this node's old ledger or archive instead. Return
        whether any block was loaded.

        `first_available` is the first height that the peer still has.
        """
        previous_height = builder.height
        while self.local_blocks is not None and builder.height + 1 < first_available:
            outlines = self.local_blocks.read_outlines(builder.height + 1)
            try:
                if outlines is None or not builder.import_outlines(outlines):
                    break
            except Refused:
                break
        return builder.height > previous_height

    async def _begin_at_pruning_boundary(self, builder: SnapshotBuilder) -> bool:
        """Start the download at the oldest block that an honest validator has not pruned. Return
        False if no validator supplies valid blocks.

        A faulty validator may report a pruning boundary that is too high or too low. The number of
        tolerated faults is unknown until the current validator set is known, so a boundary that
        turns out to be too high is abandoned later (`_discard_download_and_source`).
        """
        candidates: list[tuple[int, NodeId, HorizonResponse]] = []
        for peer in await self.sources.list_validators():
            if peer not in self.dropped_peers and peer not in self._unresponsive:
                response = await self._request_with_retry(peer, HorizonRequest())
                if isinstance(response, HorizonResponse):
                    first_height = 1 if response.horizon is None else response.horizon.first
                    candidates.append((first_height, peer, response))
        candidates.sort(key=lambda candidate: candidate[:2], reverse=True)
        start_index = min(self._estimate_faults(len(candidates)), len(candidates) - 1)
        # The most recent boundaries may come from faulty validators, so they are tried last.
        fallbacks = candidates[:start_index][::-1]
        for first_height, peer, response in candidates[start_index:] + fallbacks:
            try:
                epoch = 0 if response.horizon is None else response.horizon.epoch
                steps = await self._complete_epoch_steps(peer, response.epochs, epoch)
                builder.set_starting_point(response.horizon, steps)
                outlines = await self._request_with_retry(
                    peer, OutlinesRequest(first_height, HEIGHT_MAX)
                )
                if isinstance(outlines, Outlines) and builder.import_outlines(outlines):
                    self._boundary_source = None if response.horizon is None else peer
                    return True
            except Refused as error:
                self._drop_source(peer, error)
            builder.set_starting_point(None)
        return False

    async def _restart_at_pruning_boundary(
        self, builder: SnapshotBuilder, error: _NextBlockPruned
    ) -> None:
        """Discard a download that began below the blocks that the honest validators still have."""
        if self._restarts == RESTARTS_MAX:
            raise error
        _log.warning("begins where members do", why=str(error))
        self._restarts += 1
        self._failures = 0
        self._first_heights.clear()
        self.local_blocks = self._boundary_source = None
        builder.reset()
        await self._begin_at_pruning_boundary(builder)

    def _discard_download_and_source(
        self, builder: SnapshotBuilder, error: BoundaryTooRecent
    ) -> None:
        """Discard a download that started too late, and drop the source of its starting point."""
        if self._boundary_source is not None:
            self.dropped_peers[self._boundary_source] = str(error)
            _log.warning("source dropped", source=self._boundary_source, why=str(error))
        elif self.local_blocks is not None:
            _log.warning("begins where members do", why=str(error))
            self.local_blocks = None
        else:
            self._record_failure()
        self._boundary_source = None
        builder.reset()

    async def _download_outlines(
        self, builder: SnapshotBuilder, anchor: Certificate | None
    ) -> None:
        """Download the block history, without transactions, up to the height of the given quorum
        certificate. If there is no certificate, continue to an honest validator's last block.
        """
        last_height = HEIGHT_MAX if anchor is None else anchor.height
        # Validators whose last response contained no blocks.
        exhausted_peers = set(self._unresponsive) if builder.height else set()
        minority_ranges = 0
        if self.local_blocks is not None and not builder.height:
            await self._begin_from_local_blocks(builder, self.local_blocks)
        while builder.height < last_height:
            peer = await self._pick_next_peer(exhausted_peers)
            faults = self._estimate_faults(len(await self.sources.list_validators()))
            if peer is None:
                if anchor is None:
                    return
                exhausted_peers.clear()
            elif not await self._fetch_outlines(peer, builder, anchor):
                exhausted_peers.add(peer)
            elif len(exhausted_peers) > faults:
                minority_ranges += 1
                if minority_ranges % MINORITY_RANGES_MAX == 0:
                    reached_peers = exhausted_peers - self._unresponsive - set(self._first_heights)
                    if anchor is None and len(reached_peers) > faults:
                        return
                    exhausted_peers.clear()

    async def _fetch_outlines(
        self, peer: NodeId, builder: SnapshotBuilder, anchor: Certificate | None
    ) -> bool:
        """Download the next outlines from a validator. Return False if it sent no valid ones."""
        last_height = HEIGHT_MAX if anchor is None else anchor.height
        request = OutlinesRequest(builder.height + 1, last_height)
        response = await self._request_with_retry(peer, request)
        if isinstance(response, BelowSnapshot):
            return await self._handle_pruned_blocks(peer, builder, response.whole_from)
        if not isinstance(response, Outlines) or response.height != request.height:
            self._record_failure()
            return False
        self._first_heights.pop(peer, None)
        try:
            count = builder.import_outlines(response, anchor)
        except Refused as error:
            self._drop_source(peer, error)
            return False
        if count:
            self._failures = 0
            self.progress("blocks", builder.height, max(builder.height, response.final_height))
        elif anchor is not None:
            self._record_failure()
        return count > 0

    async def _handle_pruned_blocks(
        self, peer: NodeId, builder: SnapshotBuilder, first_available: int
    ) -> bool:
        """Continue the download after a validator reports that it has pruned the requested blocks.

        The blocks are loaded from local storage if possible. A download that has no blocks yet
        starts at the validators' pruning boundary instead. Returns False if neither works. Raises
        `_NextBlockPruned` if the download must start again.
        """
        if self._load_local_blocks(builder, first_available):
            self._failures = 0
            return True
        if not builder.height:
            if await self._begin_at_pruning_boundary(builder):
                return True
        else:
            await self._check_next_block_is_available(peer, builder.height + 1, first_available)
        self._record_failure()
        return False

    async def _check_next_block_is_available(
        self, peer: NodeId, height: int, first_available: int
    ) -> None:
        """Record that `peer` has pruned the block at `height`. Raise `_NextBlockPruned` if all
        validators have, or if an honest one has and the others did not bridge the gap.

        A faulty validator could otherwise serve a few old blocks and withhold the rest. A download
        that continues local blocks waits longer, because a restart leaves a gap in the archive.
        """
        is_repeated = peer in self._first_heights
        self._first_heights[peer] = first_available
        validators = await self.sources.list_validators()
        pruned_peers = {node for node, first in self._first_heights.items() if first > height}
        has_waited = is_repeated and (
            self.local_blocks is None or self._failures >= FAILURES_MAX // 2
        )
        if set(validators) - set(self.dropped_peers) <= pruned_peers or (
            has_waited and len(pruned_peers) > self._estimate_faults(len(validators))
        ):
            raise _NextBlockPruned(f"the validators no longer have blocks below {first_available}")

    async def _pick_next_peer(self, excluded_peers: set[NodeId]) -> NodeId | None:
        """Pick the next validator to download from, in rotation, or return None if all have been
        tried.

        Skips the validators in `excluded_peers` and those that were dropped for sending invalid
        data.
        """
        while True:
            validators = await self.sources.list_validators()
            usable_peers = [peer for peer in validators if peer not in self.dropped_peers]
            if not usable_peers:
                self._record_failure()
                continue
            candidates = [peer for peer in usable_peers if peer not in excluded_peers]
            if not candidates:
                return None
            self._turn += 1
            now_s, resting_until_s = self.clock_s(), self._resting_until_s
            if ready := [peer for peer in candidates if resting_until_s.get(peer, now_s) <= now_s]:
                return ready[self._turn % len(ready)]
            return min(candidates, key=resting_until_s.__getitem__)

    def _estimate_faults(self, validator_count: int) -> int:
        """Return how many validators may be faulty. The current set is not known yet."""
        return max(MemberSet.from_genesis(self.genesis).faults, (validator_count - 1) // 3)

    # State

    async def _find_resumable_source(self, builder: SnapshotBuilder) -> NodeId | None:
        """Return the source of an interrupted state download, if it is still connected."""
        download = builder.state_download_progress
        if download is None:
            return None
        source = NodeId(download[0])
        if source in await self.sources.list_validators() and source not in self.dropped_peers:
            _log.info("goes on", source=source, height=download[1], chunk=download[2])
            return source
        builder.discard_state()
        return None

    async def _start_state_download(self, builder: SnapshotBuilder) -> NodeId | None:
        """Download the block history, without transactions, and then start downloading the latest
        state. Return the validator that serves the state, or None if no validator has any block.
        """
        while True:
            await self._download_outlines(builder, anchor=None)
            if builder.height:
                peer = await self._pick_next_peer(self._unresponsive | self._tried_state_sources)
                if peer is None:
                    self._unresponsive.clear()
                    self._tried_state_sources.clear()
                elif await self._request_state(peer, builder):
                    return peer
            elif not self._unresponsive:  # an unresponsive validator may have blocks
                return None

    async def _request_state(self, peer: NodeId, builder: SnapshotBuilder) -> bool:
        """Start downloading the ledger state from one validator, first fetching any missing blocks
        up to that state's height. Return False if the validator offers no valid state.
        """
        self._tried_state_sources.add(peer)
        response = await self._request_with_retry(peer, StateRequest(0, 0))
        certificate = response.certificate if isinstance(response, StateChunk) else None
        if not isinstance(response, StateChunk) or certificate is None:
            self._record_failure()
            return False
        if certificate.height < builder.height:
            self._record_failure()  # it lags behind the others
            return False
        try:
            if certificate.height > builder.height:
                builder.verify_certificate(certificate)
                await self._download_outlines(builder, certificate)
            builder.begin_state_download(certificate, peer, response.rows)
        except Refused as error:
            if certificate.epoch == builder.epoch:
                self._drop_source(peer, error)
            else:
                self._record_failure()  # the validator set changed in the meantime
            return False
        _log.info("takes the state", source=peer, height=builder.height)
        return True

    async def _download_state_chunks(self, builder: SnapshotBuilder, source: NodeId) -> bool:
        """Download the state from `source`. Return False if the download must be restarted."""
        has_failed_once = False
        self._tried_state_sources.add(source)
        allowed_s = STATE_SECONDS_MAX + builder.transaction_count // STATE_TRANSACTIONS_PER_S
        allowed_s *= self._state_time_factor
        deadline_s = self.clock_s() + allowed_s
        while (download := builder.state_download_progress) is not None:
            _, height, chunk_number = download
            if self.clock_s() > deadline_s:
                _log.warning("state too slow", source=source, seconds=allowed_s)
                self._state_time_factor *= STATE_SECONDS_GROWTH
                builder.discard_state()
                break
            response = await self._request_with_retry(source, StateRequest(height, chunk_number))
            if not isinstance(response, StateChunk):
                self._record_failure()
                if isinstance(response, StateGone) or has_failed_once:
                    _log.warning("state gone", source=source, height=height)
                    builder.discard_state()
                has_failed_once = True
                continue
            try:
                if builder.import_state_chunk(response):
                    builder.finish()
                    return True
            except Refused as error:
                self._drop_source(source, error)
                builder.discard_state()
                return False
            self._failures = 0
            has_failed_once = False
            self.progress("state", chunk_number, 0)
        return False

    # Requests

    async def _request_with_retry(
        self, peer: NodeId, request: CatchUpMessage
    ) -> CatchUpMessage | None:
        """Return the response, or None on timeout. Retry while the validator is rate limiting."""
        start_s = self.clock_s()
        waited_ms = 0.0
        response = await self.sources.ask(peer, request)
        while isinstance(response, RetryLater):
            wait_ms = max(PAUSE_MS_MIN, response.wait_ms)
            waited_ms = max(waited_ms, 1_000 * (self.clock_s() - start_s)) + wait_ms
            if waited_ms > RETRY_WAIT_MS_MAX:
                response = None
                break
            await self.sleep(wait_ms / 1_000)
            response = await self.sources.ask(peer, request)
        if response is None:
            self._unresponsive.add(peer)
        else:
            self._unresponsive.discard(peer)
        if (elapsed_s := self.clock_s() - start_s) > SLOW_RESPONSE_S:
            self._resting_until_s[peer] = self.clock_s() + REST_FACTOR * elapsed_s
        return response

    def _record_failure(self) -> None:
        """Count a failed request, and give up after too many in a row."""
        self._failures += 1
        if self._failures < FAILURES_MAX:
            return
        message = (
            "no validator can currently supply the rest of the snapshot. Progress has "
            "been saved. Check that the validators are reachable and list this node as a "
            "peer, then run the command again"
        )
        if self.dropped_peers:
            details = "; ".join(
                f"validator {peer}: {reason}" for peer, reason in sorted(self.dropped_peers.items())
            )
            message += f". Dropped for sending invalid data: {details}"
        raise OperationalError(message)

    def _drop_source(self, peer: NodeId, error: Refused) -> None:
        self.dropped_peers[peer] = str(error)
        _log.warning("source dropped", source=peer, code=error.reason.code, why=error.detail)
