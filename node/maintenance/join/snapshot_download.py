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
from tallystick.network.wire import bounds
from tallystick.network.wire.errors import OperationalError, Refused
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
from tallystick.node.maintenance.ports import WritableStore
from tallystick.node.maintenance.prune.block_completion import LocalBlocks
from tallystick.node.maintenance.verify.checked_reads import CorruptRowError
from tallystick.node.maintenance.verify.findings import Progress, ignore_progress
from tallystick.node.maintenance.verify.validator_sets import Epochs

FAILURES_MAX = 24
"""Consecutive failed requests after which the download gives up: six for each of four
validators.
"""


RETRY_WAIT_MS_MAX = 20_000
"""Maximum total wait for a validator that responds with "retry later". An honest validator serving
four nodes asks for less than 200 ms at a time.
"""


PAUSE_MS_MIN = 10
"""Minimum delay before retrying, whatever delay the validator requested."""


HEIGHT_MAX = 2**63 - 1


_log = structlog.get_logger("join")


class SnapshotSources(Protocol):
    """The validators from which a snapshot can be requested."""

    async def list_validators(self) -> list[NodeId]:
        """Return the sorted ids of the connected validators, or an empty list if none connects in
        time.
        """
        ...

    async def ask(self, peer: NodeId, request: CatchUpMessage) -> CatchUpMessage | None:
        """Send a request to `peer` and return its response, or None on timeout."""
        ...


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
    dropped_peers: dict[NodeId, str] = field(default_factory=dict)
    """Validators that sent invalid data, with the reason. They are not contacted again."""
    _unresponsive: set[NodeId] = field(default_factory=set)
    """Validators whose last request timed out. They are retried only when no others remain."""
    _boundary_source: NodeId | None = None
    """The validator that supplied the target's pruning boundary during this run, if any."""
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
        faulty_max = max(MemberSet.from_genesis(self.genesis).faults, (len(candidates) - 1) // 3)
        start_index = min(faulty_max, len(candidates) - 1)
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

    def _discard_download_and_source(
        self, builder: SnapshotBuilder, error: BoundaryTooRecent
    ) -> None:
        """Discard a download that started at too recent a block, and stop using the source that
        suggested this starting point.
        """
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
        certificate. If there is no certificate, continue until no validator has more blocks.
        """
        last_height = HEIGHT_MAX if anchor is None else anchor.height
        # Validators whose last response contained no blocks.
        exhausted_peers = set(self._unresponsive) if builder.height else set()
        # Validators that have pruned the next blocks.
        pruned_peers: set[NodeId] = set()
        if self.local_blocks is not None and not builder.height:
            await self._begin_from_local_blocks(builder, self.local_blocks)
        while builder.height < last_height:
            peer = await self._pick_next_peer(exhausted_peers)
            if peer is not None:
                if not await self._fetch_outlines(peer, builder, anchor, pruned_peers):
                    exhausted_peers.add(peer)
            elif anchor is not None:
                exhausted_peers.clear()
            else:
                return

    async def _fetch_outlines(
        self,
        peer: NodeId,
        builder: SnapshotBuilder,
        anchor: Certificate | None,
        pruned_peers: set[NodeId],
    ) -> bool:
        """Download the next blocks, without their transactions, from one validator. Return False if
        it supplied no valid blocks.
        """
        last_height = HEIGHT_MAX if anchor is None else anchor.height
        request = OutlinesRequest(builder.height + 1, last_height)
        response = await self._request_with_retry(peer, request)
        if isinstance(response, BelowSnapshot):
            return await self._handle_pruned_blocks(
                peer, builder, response.whole_from, pruned_peers
            )
        if not isinstance(response, Outlines) or response.height != request.height:
            self._record_failure()
            return False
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
        self,
        peer: NodeId,
        builder: SnapshotBuilder,
        first_available: int,
        pruned_peers: set[NodeId],
    ) -> bool:
        """Continue the download after a validator reports that it has pruned the requested blocks.

        The blocks are loaded from local storage if possible. A download that has no blocks yet
        starts at the validators' pruning boundary instead. Returns False if neither works. Raises
        if no validator has the next block.
        """
        if self._load_local_blocks(builder, first_available):
            self._failures = 0
            return True
        if not builder.height:
            if await self._begin_at_pruning_boundary(builder):
                return True
        else:
            pruned_peers.add(peer)
            usable_peers = set(await self.sources.list_validators()) - set(self.dropped_peers)
            if usable_peers <= pruned_peers:
                if self.local_blocks is not None:
                    raise BoundaryTooRecent(f"no validator has block {builder.height + 1}")
                raise CorruptRowError(
                    f"the validators no longer have blocks below {first_available}"
                )
        self._record_failure()
        return False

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
            return candidates[self._turn % len(candidates)]

    # State

    async def _find_resumable_source(self, builder: SnapshotBuilder) -> NodeId | None:
        """Return the validator that was serving an interrupted state download, if it is still
        connected.
        """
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
                peer = await self._pick_next_peer(self._unresponsive)
                if peer is None:
                    self._unresponsive.clear()
                elif await self._request_state(peer, builder):
                    return peer
            elif not self._unresponsive:  # an unresponsive validator may have blocks
                return None

    async def _request_state(self, peer: NodeId, builder: SnapshotBuilder) -> bool:
        """Start downloading the ledger state from one validator, first fetching any missing blocks
        up to that state's height. Return False if the validator offers no valid state.
        """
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
        """Download the state chunks from `source`. Return False if the state download must be
        restarted.
        """
        has_failed_once = False
        while (download := builder.state_download_progress) is not None:
            _, height, chunk_number = download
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
        """Send a request and return the response, or None on timeout. Waits and retries if the
        validator is rate limiting.
        """
        waited_ms = 0
        self._unresponsive.add(peer)
        while waited_ms <= RETRY_WAIT_MS_MAX:
            response = await self.sources.ask(peer, request)
            if response is None:
                return None
            if not isinstance(response, RetryLater):
                self._unresponsive.remove(peer)
                return response
            wait_ms = min(max(PAUSE_MS_MIN, response.wait_ms), RETRY_WAIT_MS_MAX)
            waited_ms += wait_ms
            await self.sleep(wait_ms / 1_000)
        return None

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
