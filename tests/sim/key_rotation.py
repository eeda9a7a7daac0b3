"""Rotates the vote keys of honest validators during the fault phase.

Each validator signs with the key that its own ledger's epoch lists, and holds no other, so a
restart or a lagging node in the middle of a rotation meets the same choice as a real node.
"""

from functools import partial
from random import Random
from typing import Any

from tallystick.network.proofs.validator_set import MemberSet
from tallystick.network.wire.ids import NodeId
from tallystick.network.wire.transactions import ActivateSpare
from tallystick.node.core.events import Wait
from tallystick.node.core.replica import Replica
from tests.sim.crypto import VoteKeys
from tests.sim.nemesis import Nemesis
from tests.sim.workload import Attempt, Workload
from tests.sim.world import MakeReplica, World

ROTATED_KEYS_FROM = 1_000
"""The first key number that belongs to no node from the start."""


class RotatingSigner:
    """A `VoteSigner` that switches keys when its replica starts an epoch."""

    def __init__(self, node: NodeId, keys: VoteKeys) -> None:
        self.node, self._keys, self._number = node, keys, int(node)

    def sign(self, message: bytes) -> bytes:
        return self._keys.sign(self._number, message)

    def select_keys(self, members: MemberSet) -> None:
        if self.node in members:
            self._number = self._keys.numbers[members.vote_keys[self.node]]


def follow_rotations(make_replica: MakeReplica) -> MakeReplica:
    """Return a factory of replicas that sign with the key that their epoch lists."""

    def make_rotating_replica(genesis: Any, store: Any, signer: Any, *rest: Any) -> Replica:
        rotating = RotatingSigner(signer.node, signer.keys)
        replica = make_replica(genesis, store, rotating, *rest)
        rotating.select_keys(replica.ledger.members)
        replica.select_keys = rotating.select_keys
        return replica

    return make_rotating_replica


class KeyRotationDriver:
    """Submits rotations at random times, and crashes some of the rotating validators."""

    def __init__(self, world: World, clients: Workload, nemesis: Nemesis) -> None:
        self.world, self.clients, self.nemesis = world, clients, nemesis
        self.rng = Random(f"rotating/{world.plan.engine}/{world.plan.seed}")
        self._next_key = ROTATED_KEYS_FROM

    def begin(self) -> None:
        self.world.schedule(200 + self.rng.randrange(1_500), self._submit_rotation)

    def _submit_rotation(self) -> None:
        world, clients = self.world, self.clients
        if world.healed:
            return
        self.begin()
        members = world.epochs.members
        entry = members[self.rng.choice(sorted(members.keys() - world.plan.hostile.keys()))]
        self._next_key += 1
        payer = clients.payers[entry.participant]
        until_ms = clients.fake_ledger.wall_clock_ms() + self.rng.choice((700, 1_500, 3_500))
        fields: dict[str, Any] = clients.common_fields(payer, valid_until_ms=until_ms)
        draft = ActivateSpare(
            **fields,
            member=entry.id,
            spare=entry.id,
            vote_key=world.keys.add_key(self._next_key),
            tls_key_hash=entry.tls_key_hash,
        )
        raw = clients.purse.sign(draft, clients.find_payer(draft.account).key)
        clients.submit_attempt(Attempt((raw,), Wait.FINAL))
        if self.rng.random() < 0.25:
            world.schedule(self.rng.randrange(150), partial(self._crash_validator, entry.id))

    def _crash_validator(self, node: int) -> None:
        for host in self.world.by_node[node]:
            if host.is_up and not self.world.healed:
                self.nemesis.count_fault("rotation: validator crashed")
                self.world.crash(host, self.rng.choice((50, 300, 1_000)))
