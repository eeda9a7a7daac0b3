"""Handles pending protocol upgrades (`contracts.upgrade`) in the mempool.

Validators on an older release cannot decode an upgrade transaction and would ban its sender, so it
is sent only to the validators that it lists as ready. Each leader proposes an upgrade once, alone
in a block. If too few validators can vote for it after all, repeated attempts would cause one view
change after another. Until it has tried, the leader must order the upgrade like any payment, and a
leader that does not or cannot is replaced.

The contracts decide whether an upgrade is valid in a block.
"""

from collections.abc import Collection
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field
from typing import Final

from tallystick.common.errors import invariant
from tallystick.consensus.engine_api import Engine, UpgradeOverdue
from tallystick.contracts.upgrade import required_ready_validators
from tallystick.network.wire.ids import BodyId, Link, NodeId
from tallystick.network.wire.transactions import RaiseLevel, Transaction
from tallystick.node.core.events import CheckedBody
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.mempool.pool import Mempool

OVERDUE_TICKS: Final = 3
"""Number of rounds, of a second or more, in which an upgrade is resent to the leader before the
leader is replaced. An honest leader proposes it immediately.
"""


def allowed_recipients(transaction: Transaction) -> AbstractSet[NodeId] | None:
    """Return the validators that may receive this transaction, or None if all may."""
    if type(transaction) is not RaiseLevel:
        return None
    return {statement.member for statement in transaction.ready}


def explain_readiness_error(ledger: Ledger, transaction: Transaction) -> str:
    """Return an error message for a protocol upgrade that was refused because too few validators
    have declared that they are ready for it, or because one of their declarations is invalid.
    """
    invariant(isinstance(transaction, RaiseLevel), "the transaction is not a protocol upgrade")
    members = ledger.members
    ready_ids = allowed_recipients(transaction) or ()
    missing_ids = [str(member_id) for member_id in members.ids if member_id not in ready_ids]
    required_count = required_ready_validators(members)
    if len(members) - len(missing_ids) < required_count:
        return (
            f"{required_count} of {len(members)} members must be ready for the level, "
            f"but the upgrade has no readiness statement from {', '.join(missing_ids)}"
        )
    return (
        "A member's readiness statement is invalid: it is for a different upgrade, is too old, or "
        "is valid for more than an hour"
    )


@dataclass(slots=True)
class PendingUpgrades:
    """Tracks the protocol upgrades in this node's mempool, and which leaders have tried to order
    them.
    """

    ledger: Ledger
    pool: Mempool
    _tried_leaders: dict[BodyId, set[NodeId]] = field(default_factory=dict)
    """For each upgrade, the leaders that proposed it without success."""
    _validity_cache: dict[BodyId, tuple[Link, bool]] = field(default_factory=dict)
    """For each upgrade, the block hash at which it was last checked and whether it would succeed
    there.
    """
    _leader: NodeId | None = None
    _overdue_ticks: int = 0
    """Number of times that the current leader has been sent an upgrade that it has yet to
    propose.
    """

    def get_pending_counts(self, engine: Engine) -> tuple[int, int, int]:
        """Return three transaction counts for the consensus engine: those ready to be proposed,
        those still awaiting finality, and the total received so far.

        These are the fields of the `WorkWaiting` event. Junk alone is not awaited, because the
        leader may have dropped it.
        """
        pool = self.pool
        orderable_count = 0 if pool.find_bank_transaction() is None else pool.orderable_count
        if not pool.deferred:
            return pool.proposable_count, orderable_count, pool.arrival_count
        self._leader = leader = engine.status().leader
        upgrade = self._find_unproposed_upgrade(leader)
        proposable_count = pool.proposable_count
        if upgrade is not None:
            orderable_count += 1
            if leader == pool.node_id and upgrade.body_id not in pool.proposed:
                proposable_count += 1
        return proposable_count, orderable_count, pool.arrival_count

    def take_upgrade_to_propose(self, parent: Link, time_ms: int) -> CheckedBody | None:
        """Return the protocol upgrade to propose in our next block as leader, or None. Each upgrade
        is returned only once.
        """
        upgrade = self._find_unproposed_upgrade(self.pool.node_id) if self.pool.deferred else None
        if upgrade is None or upgrade.body_id in self.pool.proposed:
            return None
        self._tried_leaders.setdefault(upgrade.body_id, set()).add(self.pool.node_id)
        if self.ledger.block_fault(parent, time_ms, [upgrade]) is not None:
            return None
        self.pool.mark_proposed([upgrade.body_id])
        return upgrade

    def requeue_proposed(self) -> None:
        """Make transactions available for proposal again after their proposed blocks were
        discarded. A leader that has already proposed a protocol upgrade does not propose it again.
        """
        for body_id in self.pool.proposed:
            if self._leader is not None:
                self._tried_leaders.setdefault(body_id, set()).add(self._leader)
        self._overdue_ticks = 0
        self.pool.requeue_proposed()

    def detect_overdue_upgrade(
        self, engine: Engine, connected_peers: Collection[NodeId]
    ) -> UpgradeOverdue | None:
        """Return an event that tells the engine to replace a leader who has not proposed a pending
        upgrade, or None.

        Called once per round, after pending transactions were resent to the leader.
        `connected_peers` contains the connected validators.
        """
        if not self.pool.deferred:
            self._tried_leaders.clear()
            self._validity_cache.clear()
            return None
        status = engine.status()
        upgrade = self._find_unproposed_upgrade(status.leader)
        if upgrade is None or status.leader == self.pool.node_id:
            self._overdue_ticks = 0
            return None
        self._overdue_ticks += 1
        if self._overdue_ticks < OVERDUE_TICKS:
            return None
        self._overdue_ticks = 0
        recipients = allowed_recipients(upgrade.transaction) or ()
        leader_is_unable = status.leader not in recipients
        if self.ledger.genesis.engine == "raft":
            candidates = [
                member_id
                for member_id in recipients
                if member_id == self.pool.node_id or member_id in connected_peers
            ]
            if not leader_is_unable or self.pool.node_id != min(candidates, default=None):
                return None  # only one validator campaigns, to avoid a split vote
        return UpgradeOverdue(status.view, leader_is_unable)

    def _find_unproposed_upgrade(self, leader: NodeId) -> CheckedBody | None:
        """Return the protocol upgrade that `leader` has yet to propose, or None."""
        for pending in self.pool.pending_upgrades:
            body = pending.body
            tried_leaders = self._tried_leaders.get(body.body_id, set())
            is_exhausted = leader in tried_leaders or tried_leaders.issuperset(
                allowed_recipients(body.transaction) or ()
            )
            if not is_exhausted and self._would_upgrade_succeed(body):
                return body
        return None

    def _would_upgrade_succeed(self, body: CheckedBody) -> bool:
        """Return whether the upgrade would succeed on the certified state. The result is cached per
        block, because verifying its signatures takes up to 8 ms.
        """
        ledger = self.ledger
        cached = self._validity_cache.get(body.body_id)
        if cached is None or cached[0] != ledger.link:
            error = ledger.block_fault(ledger.link, ledger.time_ms, [body])
            cached = self._validity_cache[body.body_id] = (ledger.link, error is None)
        return cached[1]
