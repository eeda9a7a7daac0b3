"""Validates another validator's proposal to decide whether this node may vote for it.

The result is `AGREE`, `REFUSE` (the block is invalid) or `DISAGREE` (the block is valid, but our
execution gives a different block hash). Validation is deferred while transactions or an ancestor
are missing, or while the block's timestamp is ahead of our clock.

A block is valid regardless of the current keys, accounts and balances. Transactions that fail on
those are rejected within the block, so an honest leader is not refused for them. Chain rules and
voting belong to the consensus engine.
"""

from collections.abc import Callable
from dataclasses import dataclass, field

from tallystick.consensus.engine_api import BlockValidated, ValidateBlock, ValidationResult
from tallystick.network.wire import bounds
from tallystick.network.wire.blocks import VERSION, Header
from tallystick.network.wire.errors import InvariantError
from tallystick.network.wire.ids import BodyId, Link, NodeId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.node.core.block_time import WallClockTracker, is_timestamp_too_old
from tallystick.node.core.effect_collector import Step
from tallystick.node.core.events import CheckedBody
from tallystick.node.core.ledger.block_data import BlockData, decode_block, get_block_content
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.ledger.speculative_state import Layer
from tallystick.node.core.mempool.pool import Mempool

REQUEST_DELAY_MS = 30
"""Delay before requesting missing transactions, which are usually already in transit."""

REQUEST_RETRY_MS = 150
"""How long to wait for a response before asking the next validator."""

UNCOMMITTED_MAX = 256
"""Maximum number of non-final blocks to keep."""

UNSOLICITED_BLOCKS_MAX = UNCOMMITTED_MAX // 2
"""The part of `UNCOMMITTED_MAX` available to blocks that we neither voted for nor requested, so
that a malicious validator cannot fill all of it.
"""


@dataclass(slots=True)
class _DeferredValidation:
    request: ValidateBlock
    data: BlockData
    ids: list[BodyId]
    first_seen_ms: int
    wake_ms: int | None = None


@dataclass(slots=True)
class ProposalValidator:
    """Validates proposed blocks, and tracks the transactions and ancestors that are missing for
    validation.
    """

    ledger: Ledger
    pool: Mempool
    clock: WallClockTracker = field(default_factory=WallClockTracker)
    uncommitted: dict[Link, BlockData] = field(default_factory=dict)
    """The non-final blocks that we have, by hash."""
    missing_bodies: dict[BodyId, int] = field(default_factory=dict)
    """The time at which to request each missing transaction next."""
    missing_blocks: dict[Link, int] = field(default_factory=dict)
    _deferred: dict[Link, _DeferredValidation] = field(default_factory=dict)
    _missing_by_block: dict[Link, set[BodyId]] = field(default_factory=dict)
    """The missing transactions of each block. A block is not examined again until all of them have
    arrived.
    """
    _next_request_ms: int = 0
    """The earliest time at which a transaction request is due."""
    _request_count: int = 0

    def validate(self, request: ValidateBlock, now_ms: int, step: Step) -> BlockValidated | None:
        """Validate a proposed block and return the result. Return None if something is missing, in
        which case `retry` returns the result later.
        """
        block_hash = request.block.link
        if block_hash in self.ledger.layers:
            return BlockValidated(request.view, block_hash, ValidationResult.AGREE, block_hash)
        deferred = self._deferred.get(block_hash)
        if deferred is None:
            data = get_block_content(request.block)
            deferred = _DeferredValidation(request, data, data.body_ids(), now_ms)
            self._deferred[block_hash] = deferred
        deferred.request = request
        self.cache(block_hash, deferred.data, needed=True)
        return self._try_validate(block_hash, now_ms, step)

    def retry_deferred(self, now_ms: int, step: Step) -> list[BlockValidated]:
        """Retry the deferred validations, and return the results of those that can now complete."""
        results = [self._try_validate(link, now_ms, step) for link in list(self._deferred)]
        return [result for result in results if result is not None]

    @property
    def has_deferred_proposals(self) -> bool:
        """True if any proposal's validation is deferred."""
        return bool(self._deferred)

    @property
    def has_missing_data(self) -> bool:
        """True if any transactions or blocks need to be requested, now or later."""
        return bool(self.missing_bodies or self.missing_blocks)

    def cache(self, block_hash: Link, data: BlockData, *, needed: bool) -> None:
        """Cache a proposed block that is not final yet, unless the cache is full.

        `needed` is True if we vote for the block, validate it or requested it. Other blocks may use
        only part of the cache.
        """
        if len(self.uncommitted) < (UNCOMMITTED_MAX if needed else UNSOLICITED_BLOCKS_MAX):
            self.uncommitted[block_hash] = data

    def on_block_response(self, encoded: bytes) -> bool:
        """Cache a block that a peer sent. Return False if we did not request it."""
        block = decode_block(encoded)
        if block is None or self.missing_blocks.pop(block.link, None) is None:
            return False
        self.cache(block.link, get_block_content(block), needed=True)
        return True

    def is_proposed_alone(self, body_id: BodyId) -> bool:
        """Return whether this transaction is the only one in some proposed, non-final block.
        Protocol upgrades are always proposed alone in this way.
        """
        return any(data.ids == body_id for data in self.uncommitted.values())

    def on_view_entered(self) -> None:
        """Discard the deferred validations on a view change. The engine requests again any that it
        still needs.
        """
        self._deferred.clear()
        self._missing_by_block.clear()
        self.missing_bodies.clear()
        self.missing_blocks.clear()

    def discard_finalized(self, keep_requests: bool) -> None:
        """Discard the cached proposals at or below the height of the last final block.

        Set `keep_requests` if catch-up still needs the outstanding requests for transactions and
        blocks.
        """
        height = self.ledger.height
        self.uncommitted = {
            block_hash: data
            for block_hash, data in self.uncommitted.items()
            if data.header.height > height
        }
        stale_hashes = [
            block_hash
            for block_hash, deferred in self._deferred.items()
            if deferred.data.header.height <= height
        ]
        for block_hash in stale_hashes:
            del self._deferred[block_hash]
        self._missing_by_block.clear()
        if not self._deferred and not keep_requests:
            self.missing_bodies.clear()
            self.missing_blocks.clear()

    # -- Validation --------------------------------------------------------------------------------

    def _try_validate(self, block_hash: Link, now_ms: int, step: Step) -> BlockValidated | None:
        deferred = self._deferred[block_hash]
        deferred.wake_ms = None
        if block_hash in self.ledger.layers:
            validation_result, computed_hash = ValidationResult.AGREE, block_hash
        else:
            result = self._compute_validation_result(block_hash, deferred, now_ms, step)
            if result is None:
                return None
            validation_result, computed_hash = result
        del self._deferred[block_hash]
        return BlockValidated(deferred.request.view, block_hash, validation_result, computed_hash)

    def _compute_validation_result(
        self, block_hash: Link, deferred: _DeferredValidation, now_ms: int, step: Step
    ) -> tuple[ValidationResult, Link] | None:
        """Return a proposal's validation result and block hash, or None if it has to wait."""
        if self._missing_by_block.get(block_hash):
            return None
        ledger = self.ledger
        data = deferred.data
        header = data.header
        parent = Link(header.parent_link)
        if not self._is_well_formed(header) or len(set(deferred.ids)) != len(deferred.ids):
            return ValidationResult.REFUSE, block_hash
        if not self.execute_with_ancestors(parent, now_ms, step):
            return None
        parent_height, parent_time_ms = ledger.height_and_time(parent)
        if header.epoch != ledger.next_block_epoch(parent):
            return (
                ValidationResult.REFUSE,
                block_hash,
            )  # its parent closes an epoch and is not final yet
        if header.height != parent_height + 1 or header.time_ms < parent_time_ms:
            return ValidationResult.REFUSE, block_hash
        if deferred.request.fresh:
            parameters = ledger.genesis.parameters
            wake_ms = self.clock.earliest_vote_ms(
                header.time_ms, parent_time_ms, ledger.time_ms, parameters
            )
            if now_ms < wake_ms:
                deferred.wake_ms = wake_ms
                return None
            view_age = deferred.request.view_age
            first_seen_ms = self.clock.to_wall_ms(deferred.first_seen_ms)
            if is_timestamp_too_old(header.time_ms, first_seen_ms, view_age, parameters):
                return ValidationResult.REFUSE, block_hash
        bodies = self._collect_block_transactions(block_hash, deferred.ids, now_ms)
        if bodies is None:
            return None
        error = ledger.block_fault(parent, header.time_ms, bodies)
        if error is not None:
            step.trace("invalid-block", height=header.height, reason=error.code)
            return ValidationResult.REFUSE, block_hash
        layer = self._execute_block(parent, data, bodies, step)
        if layer is None:
            return ValidationResult.DISAGREE, Link(bytes(32))
        if len(layer.bodies) < len(bodies):
            reason = RejectReason.BLOCK_TOO_LARGE
            step.trace("invalid-block", height=header.height, reason=reason.code)
            return ValidationResult.REFUSE, block_hash
        if layer.link == block_hash:
            self.pool.mark_proposed(deferred.ids)
            return ValidationResult.AGREE, block_hash
        if layer.header != header:
            return ValidationResult.REFUSE, block_hash
        return ValidationResult.DISAGREE, layer.link

    def _is_well_formed(self, header: Header) -> bool:
        ledger = self.ledger
        return (
            header.version == VERSION
            and header.chain == ledger.chain
            and header.lane == ledger.genesis.lane
            and header.epoch == ledger.members.epoch
            and header.proposer in ledger.members
        )

    def _execute_block(
        self, parent: Link, data: BlockData, bodies: list[CheckedBody], step: Step
    ) -> Layer | None:
        try:
            return self.ledger.execute(
                parent, data.header.time_ms, NodeId(data.header.proposer), bodies
            )
        except InvariantError as error:
            step.trace("poison-block", height=data.header.height, error=str(error))
            return None

    def _collect_block_transactions(
        self, block_hash: Link, ids: list[BodyId], now_ms: int
    ) -> list[CheckedBody] | None:
        """Return a block's transactions from the mempool. If any are missing, schedule requests for
        them and return None.
        """
        if self._missing_by_block.get(block_hash):
            return None
        bodies = self.pool.get_bodies(ids)
        if len(bodies) == len(ids):
            return bodies
        missing_ids = [body_id for body_id in ids if body_id not in self.pool]
        self._missing_by_block[block_hash] = set(missing_ids)
        request_ms = now_ms + REQUEST_DELAY_MS
        if self.missing_bodies:
            self._next_request_ms = min(self._next_request_ms, request_ms)
        else:
            self._next_request_ms = request_ms
        for body_id in missing_ids:
            self.missing_bodies.setdefault(body_id, request_ms)
        return None

    def execute_with_ancestors(self, block_hash: Link, now_ms: int, step: Step) -> bool:
        """Execute a block after any unexecuted ancestors. Return False if something is missing."""
        ledger = self.ledger
        if ledger.has_block(block_hash):
            return True
        data = self.uncommitted.get(block_hash)
        if data is None:
            self.missing_blocks.setdefault(block_hash, now_ms)
            return False
        if data.header.height <= ledger.height:
            return False
        parent = Link(data.header.parent_link)
        if not self.execute_with_ancestors(parent, now_ms, step):
            return False
        bodies = self._collect_block_transactions(block_hash, data.body_ids(), now_ms)
        if bodies is None:
            return False
        layer = self._execute_block(parent, data, bodies, step)
        return layer is not None and layer.link == block_hash

    # -- Requests for missing data -----------------------------------------------------------------

    def next_request(
        self, now_ms: int, peers: list[NodeId], is_in_transit: Callable[[BodyId], bool]
    ) -> tuple[NodeId, tuple[BodyId, ...], tuple[Link, ...]] | None:
        """Return the next validator to ask and the transactions and blocks to request from it, or
        None if no request is due.
        """
        if not peers or not self.has_missing_data:
            return None
        ids: list[BodyId] = []
        if now_ms >= self._next_request_ms:
            ids = self._select_transactions_to_request(now_ms, is_in_transit)
        block_hashes = [
            block_hash for block_hash, due_ms in self.missing_blocks.items() if due_ms <= now_ms
        ]
        if not ids and not block_hashes:
            return None
        for block_hash in block_hashes:
            self.missing_blocks[block_hash] = now_ms + REQUEST_RETRY_MS
        self._request_count += 1
        peer = peers[self._request_count % len(peers)]  # round-robin
        return peer, tuple(ids), tuple(block_hashes)

    def _select_transactions_to_request(
        self, now_ms: int, is_in_transit: Callable[[BodyId], bool]
    ) -> list[BodyId]:
        """Return the missing transactions that are due to be requested, as many as fit in one
        request, and schedule their retries.
        """
        ids: list[BodyId] = []
        for body_id, due_ms in self.missing_bodies.items():
            if due_ms > now_ms:
                continue
            if is_in_transit(body_id):
                self.missing_bodies[body_id] = now_ms + REQUEST_DELAY_MS
            elif len(ids) < bounds.BODIES_PER_FRAME_MAX:
                self.missing_bodies[body_id] = now_ms + REQUEST_RETRY_MS
                ids.append(body_id)
        self._next_request_ms = min(self.missing_bodies.values(), default=0)
        return ids

    def last_requested_peer(self, peers: list[NodeId]) -> NodeId | None:
        """Return the validator that received our last request, or None."""
        return peers[self._request_count % len(peers)] if self._request_count and peers else None

    @property
    def wake_ms(self) -> int | None:
        """The earliest time at which a deferred block's timestamp becomes acceptable, or None if no
        block is waiting for that.
        """
        deadlines = [
            deferred.wake_ms for deferred in self._deferred.values() if deferred.wake_ms is not None
        ]
        return min(deadlines, default=None)

    def on_transactions_arrived(self, ids: list[BodyId]) -> None:
        """Record that these transactions have entered the mempool."""
        if self.missing_bodies:
            for body_id in ids:
                self.missing_bodies.pop(body_id, None)
            for missing in self._missing_by_block.values():
                missing.difference_update(ids)

    @property
    def deadline_ms(self) -> int | None:
        if not (self._deferred or self.has_missing_data):
            return None  # the common case, checked after every event
        deadlines = [
            deferred.wake_ms for deferred in self._deferred.values() if deferred.wake_ms is not None
        ]
        if self.missing_bodies:
            deadlines.append(self._next_request_ms)
        deadlines.extend(self.missing_blocks.values())
        return min(deadlines, default=None)
