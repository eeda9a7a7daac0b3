"""Simulates a protocol upgrade during the fault phase, while some validators still run an older
release.

Those validators treat the upgrade transaction as malformed, halt at its block, and later restart
with the new release. Up to as many validators stay behind as an upgrade allows.
"""

from functools import partial
from random import Random

from tallystick.contracts.protocol_levels import LEVEL, LEVEL_KEY, LEVELS, LevelRecord, level_digest
from tallystick.contracts.upgrade import required_ready_validators
from tallystick.network.proofs.validator_set import MemberSet
from tallystick.network.wire.ids import NodeId
from tallystick.network.wire.transactions import RaiseLevel, Ready
from tallystick.network.wire.vote_signing import ready_message
from tallystick.node.core.events import Wait
from tallystick.node.core.replica import Replica
from tests.sim.crypto import TransactionSigner
from tests.sim.hosts import Host
from tests.sim.workload import Workload
from tests.sim.world import World

FIRST_UPGRADE_LEVEL = 2
READINESS_VALID_MS = 600_000


class ProtocolUpgrade:
    """Carries out one protocol upgrade in a simulated world."""

    def __init__(
        self,
        world: World,
        clients: Workload,
        purse: TransactionSigner,
        level: int = FIRST_UPGRADE_LEVEL,
    ) -> None:
        self.world, self.clients, self.purse, self.level = world, clients, purse, level
        self.rng = Random(f"raising/{world.plan.engine}/{world.plan.seed}")
        members = range(world.plan.members)
        outdated_max = len(members) - required_ready_validators(
            MemberSet.from_genesis(world.genesis)
        )
        self.outdated_nodes = set(self.rng.sample(members, self.rng.randint(0, outdated_max)))
        """The validators that run an older release. Only the first upgrade has any."""
        if level > FIRST_UPGRADE_LEVEL:
            self.outdated_nodes.clear()
        self.halted_count = 0
        """The number of validators that halted at the upgrade."""
        self._raw, self._until_ms = b"", -1

    def begin(self) -> None:
        self.world.supports_transaction = self._supports_transaction
        self.world.is_halt_expected = self._handle_halt
        self.world.schedule(
            self.rng.randrange(200, self.world.plan.chaos_ms * 2 // 3), self._submit_upgrade
        )

    @property
    def missing(self) -> str:
        """Describe what is still missing, or return an empty string if every honest node is at the
        new protocol level.
        """
        lagging = [
            host.name
            for host in self.world.honest_hosts
            if host.core is not None and not self._is_upgraded(host)
        ]
        return f"the level is not raised at {lagging}" if lagging else ""

    def heal(self) -> None:
        """Move every node to the current release."""
        self.outdated_nodes.clear()
        self._until_ms = -1

    def _submit_upgrade(self) -> None:
        """Sign the upgrade, submit it to a node that supports it, and check again later."""
        world = self.world
        capable = [
            host
            for host in world.honest_hosts
            if isinstance(host.core, Replica)
            and host.core.is_voter
            and host.node not in self.outdated_nodes
        ]
        if any(map(self._is_upgraded, capable)):
            return
        if self._until_ms < self._now_ms:
            self._sign_upgrade()
        if capable:
            world.submit(self.rng.choice(capable), (self._raw,), Wait.RECEIVED, lambda _: None)
        world.schedule(100 + self.rng.randrange(500), self._submit_upgrade)

    @property
    def _now_ms(self) -> int:
        """The current time, or the ledger's time if incorrect clocks have moved it ahead."""
        chain = self.world.chain
        return max(self.clients.fake_ledger.wall_clock_ms(), chain.times.get(chain.height, 0))

    def _sign_upgrade(self) -> None:
        """Sign the upgrade as the governor, with readiness statements from all validators that
        support the level, including Byzantine ones.
        """
        world, clients = self.world, self.clients
        now_ms, meaning = self._now_ms, level_digest(LEVELS[self.level])
        message = ready_message(
            self.purse.chain, 0, self.level, meaning, now_ms + READINESS_VALID_MS
        )
        signatures = tuple(
            Ready(
                NodeId(node),
                now_ms + READINESS_VALID_MS,
                world.keys.sign_with_real_key(world.keys.numbers[entry.vote_key], message),
            )
            for node, entry in sorted(world.epochs.members.items())
            if node not in self.outdated_nodes
        )
        longest_ms = world.plan.parameters.max_validity_ms * 3 // 4
        self._until_ms = now_ms + min(longest_ms, self.rng.choice((700, 1_500, 3_500)))
        payer = clients.payers[world.genesis.governor]
        fields = clients.common_fields(payer, valid_until_ms=self._until_ms)
        draft = RaiseLevel(
            **(fields | {"level": self.level, "meaning": meaning, "ready": signatures})  # type: ignore[arg-type]
        )
        self._raw = self.purse.sign(draft, clients.find_payer(draft.account).key)

    def _supports_transaction(self, host: Host, raw: bytes) -> bool:
        """Return whether the host can decode the transaction. An older release supports six kinds,
        and the kind is the second byte.
        """
        return host.node not in self.outdated_nodes or raw[1] <= 6

    def _handle_halt(self, host: Host) -> bool:
        """Return whether the halted host ran an older release. If so, it is upgraded and
        restarts.
        """
        if host.node not in self.outdated_nodes:
            return False
        self.halted_count += 1
        self.outdated_nodes.discard(host.node)
        self.world.schedule(self.rng.randrange(3_000), partial(self._restart_host, host))
        return True

    def _restart_host(self, host: Host) -> None:
        if not host.is_up:
            self.world.start(host)

    def _is_upgraded(self, host: Host) -> bool:
        level_record = LEVEL.encode(LevelRecord(1, self.level))
        return host.core is not None and host.core.ledger.state.record(LEVEL_KEY) == level_record


class StepwiseUpgrade(ProtocolUpgrade):
    """Carries out one upgrade after another, up to the level `last`."""

    def __init__(
        self, world: World, clients: Workload, purse: TransactionSigner, level: int, last_level: int
    ) -> None:
        super().__init__(world, clients, purse, level)
        self.last_level = last_level

    def begin(self) -> None:
        self._schedule_next_upgrade()

    @property
    def missing(self) -> str:
        return (
            f"level {self.last_level} is not reached"
            if self.level < self.last_level
            else super().missing
        )

    def _schedule_next_upgrade(self) -> None:
        """Spread the remaining upgrades over the remaining fault phase."""
        remaining_ms = max(0, self.world.plan.chaos_ms - self.world.now_ms)
        share_ms = remaining_ms // (1 + 2 * (self.last_level - self.level))
        self.world.schedule(1 + self.rng.randint(share_ms // 3, share_ms), self._submit_upgrade)

    def _submit_upgrade(self) -> None:
        if self.level < self.last_level and any(map(self._is_upgraded, self.world.honest_hosts)):
            self.level, self._until_ms = self.level + 1, -1
            self._schedule_next_upgrade()
        else:
            super()._submit_upgrade()
