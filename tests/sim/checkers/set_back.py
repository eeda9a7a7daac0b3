"""A machine that was set back, guard and database together, signs nothing new while enough peers know better (P17).

Held exactly to what the rollback check promises: if at the restore so many honest peers held a statement of its key above the
restored guard that any q − 1 answers contain one of theirs, and they have run ever since, nothing new leaves its network card.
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
    """Honest hosts that held something above the guard: the life in which they did, and the epoch it was in."""
    signed: frozenset[bytes]
    """Its signatures that anybody held. It hears its own new view from others, and tells it on like any other."""


@dataclass(slots=True)
class SetBack:
    epochs: Epochs
    restores: dict[str, Restore] = field(default_factory=dict)
    binding: int = 0
    """Restores after which enough peers knew better."""

    def enough(self, epoch: int) -> int:
        """Holders of whom any q − 1 of the others contain one."""
        return len(self.epochs.ids(epoch)) - self.epochs.quorum(epoch) + 1

    def binds(self, host: Host, guard: bytes | None, hosts: list[Host]) -> bool:
        """Would enough peers know better, if `host` began with this guard now?"""
        return len(_holders(host, guard, hosts)) >= self.enough(self.epochs.epoch)

    def restored(self, host: Host, guard: bytes | None, hosts: list[Host]) -> None:
        """`host` has just begun with an older guard; `hosts`: all of the world's."""
        self.binding += self.binds(host, guard, hosts)
        signed = {each.said.signature for other in hosts for each in _held(other, host.node)[1]}
        self.restores[host.name] = Restore(guard, _holders(host, guard, hosts), frozenset(signed))

    def leaves(self, host: Host, frame: bytes, lives: Mapping[str, int]) -> bool:
        """A frame of such a host is put on the wire, in whatever life: a crash before the answers changes nothing. `lives`: of
        every host, now. False: Raft does not survive what comes now, and has not promised to, for peers that knew better have
        been restarted."""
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
        """A new signature: its epoch, and what it is."""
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
            return None  # said again
        return epoch, f"{NAMES[said.kind]} in view {said.view}"

    @staticmethod
    def _raft(payload: bytes) -> tuple[int, str] | None:
        """Before its peers have answered it says nothing at all, but what they ask and answer."""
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
    """The epoch in which this host holds something of the signer that its guard does not know; or nothing."""
    epoch, shown = _held(other, signer)
    if guard is not None and GUARD_RECORD.decode(guard).epoch > epoch:
        return []  # it has not come so far, and knows nothing of that epoch
    remembered = Guard(epoch, guard)
    return [epoch] if any(not knows(remembered, epoch, each) for each in shown) else []


def _held(other: Host, signer: NodeId) -> tuple[int, tuple[Statement, ...]]:
    """The epoch in which this host is, and what it holds of the signer in it."""
    engine = other.core._engine if isinstance(other.core, Replica) else None
    if isinstance(engine, Pbft):
        return engine._state.setup.epoch, signed_votes.held(engine._state, signer)
    if isinstance(engine, Raft):
        return engine._state.setup.epoch, countersignatures.held(engine._state, signer)
    return 0, ()
