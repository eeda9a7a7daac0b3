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
from tallystick.node.core.block_time import TimeOfDay, too_late
from tallystick.node.core.effect_collector import Step
from tallystick.node.core.events import CheckedBody
from tallystick.node.core.ledger.block_data import BlockData, content_of, describe
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.ledger.speculative_state import Layer
from tallystick.node.core.mempool.pool import Mempool

ASK_AFTER_MS = 30
"""Delay before requesting missing transactions, which are usually already in transit."""

ASK_AGAIN_MS = 150
"""How long to wait for a response before asking the next validator."""

UNCOMMITTED_MAX = 256
"""Maximum number of non-final blocks to keep."""

UNSOLICITED_BLOCKS_MAX = UNCOMMITTED_MAX // 2
"""The part of `UNCOMMITTED_MAX` available to blocks that we neither voted for nor requested, so
that a malicious validator cannot fill all of it.
"""


@dataclass(slots=True)
class _Parked:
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
    clock: TimeOfDay = field(default_factory=TimeOfDay)
    uncommitted: dict[Link, BlockData] = field(default_factory=dict)
    """The non-final blocks that we have, by hash."""
    wanted_bodies: dict[BodyId, int] = field(default_factory=dict)
    """The time at which to request each missing transaction next."""
    wanted_blocks: dict[Link, int] = field(default_factory=dict)
    _parked: dict[Link, _Parked] = field(default_factory=dict)
    _lacking: dict[Link, set[BodyId]] = field(default_factory=dict)
    """The missing transactions of each block. A block is not examined again until all of them have
    arrived.
    """
    _ask_ms: int = 0
    """The earliest time at which a transaction request is due."""
    _asked: int = 0

    def validate(self, request: ValidateBlock, now_ms: int, step: Step) -> BlockValidated | None:
        """Validate a proposed block and return the result. Return None if something is missing, in
        which case `retry` returns the result later.
        """
        link = request.block.link
        if link in self.ledger.layers:
            return BlockValidated(request.view, link, ValidationResult.AGREE, link)
        parked = self._parked.get(link)
        if parked is None:
            data = content_of(request.block)
            parked = self._parked[link] = _Parked(request, data, data.body_ids(), now_ms)
        parked.request = request
        self.hold(link, parked.data, needed=True)
        return self._try(link, now_ms, step)

    def retry(self, now_ms: int, step: Step) -> list[BlockValidated]:
        """Retry the deferred validations, and return the results of those that can now complete."""
        answers = [self._try(link, now_ms, step) for link in list(self._parked)]
        return [answer for answer in answers if answer is not None]

    @property
    def waits(self) -> bool:
        """True if any proposal's validation is deferred."""
        return bool(self._parked)

    @property
    def lacks(self) -> bool:
        """True if any transactions or blocks need to be requested, now or later."""
        return bool(self.wanted_bodies or self.wanted_blocks)

    def hold(self, link: Link, data: BlockData, *, needed: bool) -> None:
        """Cache a proposed block that is not final yet, unless the cache is full.

        `needed` is True if we vote for the block, validate it or requested it. Other blocks may use
        only part of the cache.
        """
        if len(self.uncommitted) < (UNCOMMITTED_MAX if needed else UNSOLICITED_BLOCKS_MAX):
            self.uncommitted[link] = data

    def given(self, encoded: bytes) -> bool:
        """Cache a block that a peer sent. Return False if we did not request it."""
        block = describe(encoded)
        if block is None or self.wanted_blocks.pop(block.link, None) is None:
            return False
        self.hold(block.link, content_of(block), needed=True)
        return True

    def rests_on(self, body_id: BodyId) -> bool:
        """Return whether this transaction is the only one in some proposed, non-final block.
        Protocol upgrades are always proposed alone in this way.
        """
        return any(data.ids == body_id for data in self.uncommitted.values())

    def view_entered(self) -> None:
        """Discard the deferred validations on a view change. The engine requests again any that it
        still needs.
        """
        self._parked.clear()
        self._lacking.clear()
        self.wanted_bodies.clear()
        self.wanted_blocks.clear()

    def forget_below(self, keep_wants: bool) -> None:
        """Discard the cached proposals at or below the height of the last final block.

        Set `keep_wants` if catch-up still needs the outstanding requests for transactions and
        blocks.
        """
        height = self.ledger.height
        self.uncommitted = {
            link: data for link, data in self.uncommitted.items() if data.header.height > height
        }
        for link in [
            link for link, kept in self._parked.items() if kept.data.header.height <= height
        ]:
            del self._parked[link]
        self._lacking.clear()
        if not self._parked and not keep_wants:
            self.wanted_bodies.clear()
            self.wanted_blocks.clear()

    # -- Validation --------------------------------------------------------------------------------

    def _try(self, link: Link, now_ms: int, step: Step) -> BlockValidated | None:
        parked = self._parked[link]
        parked.wake_ms = None
        if link in self.ledger.layers:
            verdict, own = ValidationResult.AGREE, link
        else:
            told = self._verdict(link, parked, now_ms, step)
            if told is None:
                return None
            verdict, own = told
        del self._parked[link]
        return BlockValidated(parked.request.view, link, verdict, own)

    def _verdict(
        self, link: Link, parked: _Parked, now_ms: int, step: Step
    ) -> tuple[ValidationResult, Link] | None:
        if self._lacking.get(link):
            return None
        ledger, data, header = self.ledger, parked.data, parked.data.header
        parent = Link(header.parent_link)
        if not self._well_formed(header) or len(set(parked.ids)) != len(parked.ids):
            return ValidationResult.REFUSE, link
        if not self.execute_with_ancestors(parent, now_ms, step):
            return None
        parent_height, parent_time_ms = ledger.parent_of(parent)
        if header.epoch != ledger.epoch_after(parent):
            return ValidationResult.REFUSE, link  # its parent closes an epoch and is not final yet
        if header.height != parent_height + 1 or header.time_ms < parent_time_ms:
            return ValidationResult.REFUSE, link
        if parked.request.fresh:
            parameters = ledger.genesis.parameters
            clock, final_ms = self.clock, ledger.time_ms
            wake_ms = clock.believable_from(header.time_ms, parent_time_ms, final_ms, parameters)
            if now_ms < wake_ms:
                parked.wake_ms = wake_ms
                return None
            age = parked.request.view_age
            if too_late(header.time_ms, clock.at(parked.first_seen_ms), age, parameters):
                return ValidationResult.REFUSE, link
        bodies = self._bodies(link, parked.ids, now_ms)
        if bodies is None:
            return None
        fault = ledger.block_fault(parent, header.time_ms, bodies)
        if fault is not None:
            step.trace("invalid-block", height=header.height, reason=fault.code)
            return ValidationResult.REFUSE, link
        layer = self._execute(parent, data, bodies, step)
        if layer is None:
            return ValidationResult.DISAGREE, Link(bytes(32))
        if len(layer.bodies) < len(bodies):
            reason = RejectReason.BLOCK_TOO_LARGE
            step.trace("invalid-block", height=header.height, reason=reason.code)
            return ValidationResult.REFUSE, link
        if layer.link == link:
            self.pool.claim(parked.ids)
            return ValidationResult.AGREE, link
        if layer.header != header:
            return ValidationResult.REFUSE, link
        return ValidationResult.DISAGREE, layer.link

    def _well_formed(self, header: Header) -> bool:
        ledger = self.ledger
        return (
            header.version == VERSION
            and header.chain == ledger.chain
            and header.lane == ledger.genesis.lane
            and header.epoch == ledger.members.epoch
            and header.proposer in ledger.members
        )

    def _execute(
        self, parent: Link, data: BlockData, bodies: list[CheckedBody], step: Step
    ) -> Layer | None:
        try:
            return self.ledger.execute(
                parent, data.header.time_ms, NodeId(data.header.proposer), bodies
            )
        except InvariantError as error:
            step.trace("poison-block", height=data.header.height, error=str(error))
            return None

    def _bodies(self, link: Link, ids: list[BodyId], now_ms: int) -> list[CheckedBody] | None:
        """Return a block's transactions from the mempool. If any are missing, schedule requests for
        them and return None.
        """
        if self._lacking.get(link):
            return None
        bodies = self.pool.bodies(ids)
        if len(bodies) == len(ids):
            return bodies
        missing = [body_id for body_id in ids if body_id not in self.pool]
        self._lacking[link] = set(missing)
        ask_ms = now_ms + ASK_AFTER_MS
        self._ask_ms = min(self._ask_ms, ask_ms) if self.wanted_bodies else ask_ms
        for body_id in missing:
            self.wanted_bodies.setdefault(body_id, ask_ms)
        return None

    def execute_with_ancestors(self, link: Link, now_ms: int, step: Step) -> bool:
        """Execute the block `link`, after any unexecuted ancestors. Return False if something is
        still missing.
        """
        ledger = self.ledger
        if ledger.knows(link):
            return True
        data = self.uncommitted.get(link)
        if data is None:
            self.wanted_blocks.setdefault(link, now_ms)
            return False
        if data.header.height <= ledger.height:
            return False
        parent = Link(data.header.parent_link)
        if not self.execute_with_ancestors(parent, now_ms, step):
            return False
        bodies = self._bodies(link, data.body_ids(), now_ms)
        if bodies is None:
            return False
        layer = self._execute(parent, data, bodies, step)
        return layer is not None and layer.link == link

    # -- Requests for missing data -----------------------------------------------------------------

    def wants(
        self, now_ms: int, peers: list[NodeId], is_on_its_way: Callable[[BodyId], bool]
    ) -> tuple[NodeId, tuple[BodyId, ...], tuple[Link, ...]] | None:
        """Return the next validator to ask and the transactions and blocks to request from it, or
        None if no request is due.
        """
        if not peers or not self.lacks:
            return None
        ids = self._bodies_to_ask_for(now_ms, is_on_its_way) if now_ms >= self._ask_ms else []
        links = [link for link, at_ms in self.wanted_blocks.items() if at_ms <= now_ms]
        if not ids and not links:
            return None
        for link in links:
            self.wanted_blocks[link] = now_ms + ASK_AGAIN_MS
        self._asked += 1
        return peers[self._asked % len(peers)], tuple(ids), tuple(links)

    def _bodies_to_ask_for(
        self, now_ms: int, is_on_its_way: Callable[[BodyId], bool]
    ) -> list[BodyId]:
        """Return the missing transactions that are due to be requested, as many as fit in one
        request, and schedule their retries.
        """
        ids: list[BodyId] = []
        for body_id, at_ms in self.wanted_bodies.items():
            if at_ms > now_ms:
                continue
            if is_on_its_way(body_id):
                self.wanted_bodies[body_id] = now_ms + ASK_AFTER_MS
            elif len(ids) < bounds.BODIES_PER_FRAME_MAX:
                self.wanted_bodies[body_id] = now_ms + ASK_AGAIN_MS
                ids.append(body_id)
        self._ask_ms = min(self.wanted_bodies.values(), default=0)
        return ids

    def last_asked(self, peers: list[NodeId]) -> NodeId | None:
        """Return the validator that received our last request, or None."""
        return peers[self._asked % len(peers)] if self._asked and peers else None

    @property
    def wake_ms(self) -> int | None:
        """The earliest time at which a deferred block's timestamp becomes acceptable, or None if no
        block is waiting for that.
        """
        moments = [parked.wake_ms for parked in self._parked.values() if parked.wake_ms is not None]
        return min(moments, default=None)

    def came(self, ids: list[BodyId]) -> None:
        """Record that these transactions have entered the mempool."""
        if self.wanted_bodies:
            for body_id in ids:
                self.wanted_bodies.pop(body_id, None)
            for lacking in self._lacking.values():
                lacking.difference_update(ids)

    @property
    def deadline_ms(self) -> int | None:
        if not (self._parked or self.lacks):
            return None  # the common case, checked after every event
        moments = [parked.wake_ms for parked in self._parked.values() if parked.wake_ms is not None]
        if self.wanted_bodies:
            moments.append(self._ask_ms)
        moments.extend(self.wanted_blocks.values())
        return min(moments, default=None)
