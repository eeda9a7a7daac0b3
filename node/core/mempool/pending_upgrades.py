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

from tallystick.consensus.engine_api import CensorshipDetected, Engine
from tallystick.contracts.upgrade import ready_count_required
from tallystick.network.wire.errors import invariant
from tallystick.network.wire.ids import BodyId, Link, NodeId
from tallystick.network.wire.transactions import RaiseLevel, Transaction
from tallystick.node.core.events import CheckedBody
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.mempool.pool import Mempool

OVERDUE_TICKS: Final = 3
"""Number of times that an upgrade is resent to the leader, once per second, before the leader is
replaced. An honest leader proposes it immediately.
"""


def readers_of(transaction: Transaction) -> AbstractSet[NodeId] | None:
    """Return the validators that may receive this transaction, or None if all may."""
    if type(transaction) is not RaiseLevel:
        return None
    return {each.member for each in transaction.ready}


def explain_readiness_error(ledger: Ledger, transaction: Transaction) -> str:
    """Return an error message for a protocol upgrade that was refused because too few validators
    have declared that they are ready for it, or because one of their declarations is invalid.
    """
    invariant(isinstance(transaction, RaiseLevel), "the transaction is not a protocol upgrade")
    members, said = ledger.members, readers_of(transaction) or ()
    missing = [str(each) for each in members.ids if each not in said]
    if len(members) - len(missing) < ready_count_required(members):
        return (
            f"{ready_count_required(members)} of {len(members)} members must be ready for the level, "
            f"but the upgrade has no readiness statement from {', '.join(missing)}"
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
    _tried: dict[BodyId, set[NodeId]] = field(default_factory=dict)
    """For each upgrade, the leaders that proposed it without success."""
    _valid: dict[BodyId, tuple[Link, bool]] = field(default_factory=dict)
    """For each upgrade, the block hash at which it was last checked and whether it would succeed
    there.
    """
    _leader: NodeId | None = None
    _overdue: int = 0
    """Number of times that the current leader has been sent an upgrade that it has yet to
    propose.
    """

    def work(self, engine: Engine) -> tuple[int, int, int]:
        """Return three transaction counts for the consensus engine: those ready to be proposed,
        those still awaiting finality, and the total received so far.

        These are the fields of the `WorkWaiting` event.
        """
        pool = self.pool
        if not pool.apart:
            return pool.ready, pool.owed, pool.arrived
        self._leader = leader = engine.status().leader
        owed = self._owed_by(leader)
        mine = leader == pool.own and owed is not None and owed.body_id not in pool.proposed
        return pool.ready + mine, pool.owed + (owed is not None), pool.arrived

    def put_forward(self, parent: Link, time_ms: int) -> CheckedBody | None:
        """Return the protocol upgrade to propose in our next block as leader, or None. Each upgrade
        is returned only once.
        """
        owed = self._owed_by(self.pool.own) if self.pool.apart else None
        if owed is None or owed.body_id in self.pool.proposed:
            return None
        self._tried.setdefault(owed.body_id, set()).add(self.pool.own)
        if self.ledger.block_fault(parent, time_ms, [owed]) is not None:
            return None
        self.pool.claim([owed.body_id])
        return owed

    def put_back(self) -> None:
        """Make transactions available for proposal again after their proposed blocks were
        discarded. A leader that has already proposed a protocol upgrade does not propose it again.
        """
        for body_id in self.pool.proposed:
            if self._leader is not None:
                self._tried.setdefault(body_id, set()).add(self._leader)
        self._overdue = 0
        self.pool.put_back()

    def overdue(self, engine: Engine, up: Collection[NodeId]) -> CensorshipDetected | None:
        """Return an event that tells the engine to replace a leader who has not proposed a pending
        upgrade, or None.

        Called about once per second, after pending transactions were resent to the leader. `up`
        contains the connected validators.
        """
        if not self.pool.apart:
            self._tried.clear()
            self._valid.clear()
            return None
        now = engine.status()
        owed = self._owed_by(now.leader)
        if owed is None or now.leader == self.pool.own:
            self._overdue = 0
            return None
        self._overdue += 1
        if self._overdue < OVERDUE_TICKS:
            return None
        self._overdue = 0
        readers = readers_of(owed.transaction) or ()
        cannot = now.leader not in readers
        if self.ledger.genesis.engine == "raft":
            able = [each for each in readers if each == self.pool.own or each in up]
            if not cannot or self.pool.own != min(able, default=None):
                return None  # only one validator campaigns, to avoid a split vote
        return CensorshipDetected(now.view, self.pool.bank_of(owed), cannot)

    def _owed_by(self, leader: NodeId) -> CheckedBody | None:
        """Return the protocol upgrade that `leader` has yet to propose, or None."""
        for waiting in self.pool.raises:
            body = waiting.body
            tried = self._tried.get(body.body_id, set())
            over = leader in tried or tried.issuperset(readers_of(body.transaction) or ())
            if not over and self._settles(body):
                return body
        return None

    def _settles(self, body: CheckedBody) -> bool:
        """Return whether the upgrade would succeed on the certified state. The result is cached per
        block, because verifying its signatures takes up to 8 ms.
        """
        ledger, known = self.ledger, self._valid.get(body.body_id)
        if known is None or known[0] != ledger.link:
            fault = ledger.block_fault(ledger.link, ledger.time_ms, [body])
            known = self._valid[body.body_id] = (ledger.link, fault is None)
        return known[1]
