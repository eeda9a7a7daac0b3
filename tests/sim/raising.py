"""Simulates a protocol upgrade during the fault phase, while some validators still run an older
release.

Those validators treat the upgrade transaction as malformed, halt at its block, and later restart
with the new release. Up to as many validators stay behind as an upgrade allows.
"""

from functools import partial
from random import Random

from tallystick.contracts.protocol_levels import LEVEL, LEVEL_KEY, LEVELS, LevelRecord, level_digest
from tallystick.contracts.upgrade import ready_count_required
from tallystick.network.proofs.validator_set import MemberSet
from tallystick.network.wire.ids import NodeId
from tallystick.network.wire.transactions import RaiseLevel, Ready
from tallystick.network.wire.vote_signing import ready_message
from tallystick.node.core.events import Wait
from tallystick.node.core.replica import Replica
from tests.sim.crypto import Purse
from tests.sim.hosts import Host
from tests.sim.workload import Workload
from tests.sim.world import World

FIRST_RAISED = 2
GOOD_FOR_MS = 600_000


class Raising:
    """Carries out one protocol upgrade in a simulated world."""

    def __init__(
        self, world: World, clients: Workload, purse: Purse, level: int = FIRST_RAISED
    ) -> None:
        self.world, self.clients, self.purse, self.level = world, clients, purse, level
        self.draw = Random(f"raising/{world.plan.engine}/{world.plan.seed}")
        members = range(world.plan.members)
        most = len(members) - ready_count_required(MemberSet.from_genesis(world.genesis))
        self.old = set(self.draw.sample(members, self.draw.randint(0, most)))
        """The validators that run an older release. Only the first upgrade has any."""
        if level > FIRST_RAISED:
            self.old.clear()
        self.left_behind = 0
        """The number of validators that halted at the upgrade."""
        self._raw, self._until_ms = b"", -1

    def begin(self) -> None:
        self.world.reads = self._reads
        self.world.halts_rightly = self._halts_rightly
        self.world.at(self.draw.randrange(200, self.world.plan.chaos_ms * 2 // 3), self._pursue)

    @property
    def missing(self) -> str:
        """Describe what is still missing, or return an empty string if every honest node is at the
        new protocol level.
        """
        low = [
            host.name
            for host in self.world.honest
            if host.core is not None and not self._is_raised(host)
        ]
        return f"the level is not raised at {low}" if low else ""

    def heal(self) -> None:
        """Move every node to the current release."""
        self.old.clear()
        self._until_ms = -1

    def _pursue(self) -> None:
        """Sign the upgrade, submit it to a node that supports it, and check again later."""
        world = self.world
        able = [host for host in world.honest if isinstance(host.core, Replica) and host.core.votes and host.node not in self.old]  # fmt: skip
        if any(map(self._is_raised, able)):
            return
        if self._until_ms < self._now_ms:
            self._sign()
        if able:
            world.submit(self.draw.choice(able), (self._raw,), Wait.RECEIVED, lambda _: None)
        world.at(100 + self.draw.randrange(500), self._pursue)

    @property
    def _now_ms(self) -> int:
        """The current time, or the ledger's time if incorrect clocks have moved it ahead."""
        chain = self.world.chain
        return max(self.clients.town.shown_ms(), chain.times.get(chain.height, 0))

    def _sign(self) -> None:
        """Sign the upgrade as the governor, with readiness statements from all validators that
        support the level, including Byzantine ones.
        """
        world, clients = self.world, self.clients
        now_ms, meaning = self._now_ms, level_digest(LEVELS[self.level])
        said = ready_message(self.purse.chain, 0, self.level, meaning, now_ms + GOOD_FOR_MS)
        words = tuple(
            Ready(NodeId(node), now_ms + GOOD_FOR_MS, world.keys.sign_for_the_ledger(node, said))
            for node in sorted(world.epochs.members)
            if node not in self.old
        )
        longest_ms = world.plan.parameters.max_validity_ms * 3 // 4
        self._until_ms = now_ms + min(longest_ms, self.draw.choice((700, 1_500, 3_500)))
        payer = clients.payers[world.genesis.governor]
        fields = clients.fields(payer, valid_until_ms=self._until_ms)
        draft = RaiseLevel(**(fields | {"level": self.level, "meaning": meaning, "ready": words}))  # type: ignore[arg-type]
        self._raw = self.purse.sign(draft, clients.account_of(draft.account).key)

    def _reads(self, host: Host, raw: bytes) -> bool:
        """Return whether the host can decode the transaction. An older release supports six kinds,
        and the kind is the second byte.
        """
        return host.node not in self.old or raw[1] <= 6

    def _halts_rightly(self, host: Host) -> bool:
        """Return whether the halted host ran an older release. If so, it is upgraded and
        restarts.
        """
        if host.node not in self.old:
            return False
        self.left_behind += 1
        self.old.discard(host.node)
        self.world.at(self.draw.randrange(3_000), partial(self._start, host))
        return True

    def _start(self, host: Host) -> None:
        if not host.up:
            self.world.start(host)

    def _is_raised(self, host: Host) -> bool:
        raised = LEVEL.encode(LevelRecord(1, self.level))
        return host.core is not None and host.core.ledger.state.record(LEVEL_KEY) == raised


class RaisingInSteps(Raising):
    """Carries out one upgrade after another, up to the level `last`."""

    def __init__(
        self, world: World, clients: Workload, purse: Purse, level: int, last: int
    ) -> None:
        super().__init__(world, clients, purse, level)
        self.last = last

    def begin(self) -> None:
        self._pursue_later()

    @property
    def missing(self) -> str:
        return f"level {self.last} is not reached" if self.level < self.last else super().missing

    def _pursue_later(self) -> None:
        """Spread the remaining upgrades over the remaining fault phase."""
        left_ms = max(0, self.world.plan.chaos_ms - self.world.now_ms)
        share_ms = left_ms // (1 + 2 * (self.last - self.level))
        self.world.at(1 + self.draw.randint(share_ms // 3, share_ms), self._pursue)

    def _pursue(self) -> None:
        if self.level < self.last and any(map(self._is_raised, self.world.honest)):
            self.level, self._until_ms = self.level + 1, -1
            self._pursue_later()
        else:
            super()._pursue()
