"""Checks that a rolled-back machine signs nothing new while enough peers remember its later votes
(P17).

The rollback restores the double-sign guard and the database together. This checker enforces exactly
what the rollback check guarantees. Suppose that, at the restore, enough honest peers hold a
statement newer than the restored guard that any q − 1 responses include one of them. As long as
those peers keep running, the machine must send no new signature.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field

from tallystick.consensus.accountability.double_sign_guard import GUARD_RECORD, Guard
from tallystick.consensus.accountability.rollback_detection import (
    SignedStatementsReply,
    SignedStatementsRequest,
    Statement,
    knows,
)
from tallystick.consensus.pbft import Pbft, signed_votes
from tallystick.consensus.pbft.messages import MESSAGE, NewView, epoch_of
from tallystick.consensus.raft import Raft, countersignatures
from tallystick.consensus.raft.messages import MESSAGE as RAFT_MESSAGE
from tallystick.consensus.raft.messages import epoch_of as raft_epoch_of
from tallystick.network.wire.frames import Channel
from tallystick.network.wire.ids import Height, NodeId, View
from tallystick.node.core.replica import Replica
from tests.sim.checkers import hold
from tests.sim.checkers.epochs import Epochs
from tests.sim.checkers.votes import NAMES, statement_of
from tests.sim.hosts import Host


@dataclass(frozen=True, slots=True)
class Restore:
    guard: bytes | None
    holders: dict[str, tuple[int, int]]
    """The honest hosts that held a statement newer than the guard, each with its incarnation and
    epoch at that time.
    """
    signed: frozenset[bytes]
    """The validator's signatures that any host held. It may receive its own NEW-VIEW from peers and
    relay it like any other.
    """


@dataclass(slots=True)
class SetBack:
    epochs: Epochs
    restores: dict[str, Restore] = field(default_factory=dict)
    binding: int = 0
    """The number of restores at which enough peers held newer statements."""

    def enough(self, epoch: int) -> int:
        """Return how many peers must hold a statement for any q − 1 peers to include one of
        them.
        """
        return len(self.epochs.ids(epoch)) - self.epochs.quorum(epoch) + 1

    def binds(self, host: Host, guard: bytes | None, hosts: list[Host]) -> bool:
        """Return whether enough peers would hold newer statements if `host` started with this guard
        now.
        """
        return len(_holders(host, guard, hosts)) >= self.enough(self.epochs.epoch)

    def restored(self, host: Host, guard: bytes | None, hosts: list[Host]) -> None:
        """Record that `host` has restarted with an older guard. `hosts` lists all hosts in the
        simulation.
        """
        self.binding += self.binds(host, guard, hosts)
        signed = {each.said.signature for other in hosts for each in _held(other, host.node)[1]}
        self.restores[host.name] = Restore(guard, _holders(host, guard, hosts), frozenset(signed))

    def leaves(self, host: Host, frame: bytes, lives: Mapping[str, int]) -> bool:
        """Check a frame sent by a rolled-back host, even if the host crashed again before its peers
        responded.

        `lives` gives each host's current incarnation. Return False if the run has left Raft's
        guarantees because the peers that held newer statements have restarted.
        """
        restore = self.restores.get(host.name)
        if restore is None or frame[0] != Channel.CONSENSUS:
            return True
        binding = self._raft(frame[1:]) if self.epochs.crashes_only else self._pbft(host, frame[1:], restore)  # fmt: skip
        if binding is None:
            return True
        epoch, what = binding
        alive = [name for name, (life, of) in restore.holders.items() if lives[name] == life and of == epoch]  # fmt: skip
        what = f"{host.name} was set back and signs {what}, though {alive} know better"
        hold(len(alive) < self.enough(epoch), "I5", what)
        return not self.epochs.crashes_only

    def _pbft(self, host: Host, payload: bytes, restore: Restore) -> tuple[int, str] | None:
        """Return the epoch and a description of the message's new signature, or None if it has
        none.
        """
        message = MESSAGE.decode(payload)
        epoch = epoch_of(message)
        if epoch is None or epoch > self.epochs.epoch:
            return None
        if isinstance(message, NewView) and message.signature in restore.signed:
            return None
        said = statement_of(host.node, payload, self.epochs.ids(epoch))
        if said is None or Guard(epoch, restore.guard).remembers(
            said.kind, View(said.view), Height(said.height), said.link
        ):
            return None  # a retransmission
        return epoch, f"{NAMES[said.kind]} in view {said.view}"

    @staticmethod
    def _raft(payload: bytes) -> tuple[int, str] | None:
        """Return the epoch and a description of any Raft message other than the rollback check,
        which is all that a node may send until its peers respond.
        """
        message = RAFT_MESSAGE.decode(payload)
        if isinstance(message, SignedStatementsRequest | SignedStatementsReply):
            return None
        return raft_epoch_of(message), type(message).__name__


def _holders(host: Host, guard: bytes | None, hosts: list[Host]) -> dict[str, tuple[int, int]]:
    return {
        other.name: (other.life, epoch)
        for other in hosts
        if other.honest and other.node != host.node
        for epoch in _knows_better(other, host.node, guard)
    }


def _knows_better(other: Host, signer: NodeId, guard: bytes | None) -> list[int]:
    """Return a list with the epoch in which `other` holds a statement by `signer` that `guard`
    lacks, or an empty list.
    """
    epoch, shown = _held(other, signer)
    if guard is not None and GUARD_RECORD.decode(guard).epoch > epoch:
        return []  # the peer has not reached that epoch
    remembered = Guard(epoch, guard)
    return [epoch] if any(not knows(remembered, epoch, each) for each in shown) else []


def _held(other: Host, signer: NodeId) -> tuple[int, tuple[Statement, ...]]:
    """Return the host's current epoch and the statements by `signer` that it holds for that
    epoch.
    """
    engine = other.core._engine if isinstance(other.core, Replica) else None
    if isinstance(engine, Pbft):
        return engine._state.setup.epoch, signed_votes.held(engine._state, signer)
    if isinstance(engine, Raft):
        return engine._state.setup.epoch, countersignatures.held(engine._state, signer)
    return 0, ()
