"""A simulation in which a spare node replaces a validator."""

from random import Random
from unittest.mock import patch

from msgspec.structs import replace as struct_replace

from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.ids import NodeId, ParticipantId
from tallystick.network.wire.membership import SpareEntry
from tallystick.network.wire.transactions import ActivateSpare
from tallystick.node.core.events import Wait
from tallystick.node.core.replica import Replica
from tests.sim import kernel, run
from tests.sim.clock import Clock
from tests.sim.crypto import VoteKeys
from tests.sim.hosts import OBSERVER, Host
from tests.sim.plan import BANKS, Plan
from tests.sim.workload import Attempt
from tests.sim.workload import build_genesis as usual_genesis
from tests.sim.world import World


def pick_replaced_node(plan: Plan) -> int:
    return Random(f"members/{plan.seed}").randrange(plan.members)


class SpareWorld(World):
    """A world with one extra node, the spare for `pick_replaced_node(plan)`."""

    def __init__(self, plan: Plan, make_replica: kernel.MakeReplica = Replica) -> None:
        spare = SpareEntry(NodeId(plan.members), ParticipantId(pick_replaced_node(plan) % BANKS))

        def build_genesis(plan: Plan, keys: VoteKeys) -> Genesis:
            return struct_replace(usual_genesis(plan, keys), spares=(spare,))

        def build_vote_keys(members: int, real: bool) -> VoteKeys:
            return VoteKeys(members + 1, real)

        with patch.multiple(kernel, build_genesis=build_genesis, VoteKeys=build_vote_keys):
            super().__init__(plan, make_replica)
        self.broadcast_nodes = tuple(range(plan.members + 1))

    def _add_member(self, node: int) -> None:
        super()._add_member(node)
        if node == self.plan.members - 1:
            self.hosts.append(Host("spare", NodeId(self.plan.members), True, Clock()))


class SpareSimulation(run.Simulation):
    """A run in which one validator's bank activates its spare id, retrying until the transaction
    settles.
    """

    world_class = SpareWorld

    def __init__(self, plan: Plan) -> None:
        super().__init__(plan)
        self.replaced = pick_replaced_node(plan)
        self.activation_rng = Random(f"activation/{plan.seed}")

    def submit(self, bodies: tuple[bytes, ...], wait: Wait, attempt: Attempt) -> None:
        """Submit to a validator that stays in the set. Clients must resubmit anything that only a
        removed node received.
        """
        excluded = (OBSERVER, self.replaced, self.plan.members)
        hosts = [host for host in self.world.hosts if host.node not in excluded and host.is_up]
        if hosts:
            self.world.submit(
                self.rng.choice(hosts),
                bodies,
                wait,
                lambda answers: self.clients.on_answers(attempt, answers),
            )

    def run_fault_phase(self) -> None:
        self.world.schedule(
            self.activation_rng.randrange(400, self.plan.chaos_ms // 2), self._activate_spare
        )
        super().run_fault_phase()

    def _activate_spare(self) -> None:
        if self.world.healed or self._highest_epoch() > 0:
            return
        spare, payer = self.plan.members, self.clients.payers[self.replaced % BANKS]
        spare_fields = {
            "member": NodeId(self.replaced),
            "spare": NodeId(spare),
            "vote_key": self.world.keys.public[spare],
            "tls_key_hash": bytes([spare]) * 32,
        }
        transaction = ActivateSpare(**(self.clients.common_fields(payer) | spare_fields))  # type: ignore[arg-type]
        self.clients.submit_attempt(Attempt((self.purse.sign(transaction, payer.key),), Wait.FINAL))
        self.world.schedule(300 + self.activation_rng.randrange(700), self._activate_spare)

    def _highest_epoch(self) -> int:
        cores = [host.core for host in self.world.honest_hosts if host.core is not None]
        return max((core.ledger.members.epoch for core in cores), default=0)
