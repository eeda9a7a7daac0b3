"""Performs ledger maintenance during the fault phase, as an operator would, and injects faults into
it.

A node that has no ledger and has signed nothing joins from the validators' snapshot before it
starts, like `node run --join`. A command that loses power or does not finish is run again.
"""

from collections.abc import Callable, Sequence
from pathlib import Path
from random import Random
from shutil import rmtree
from tempfile import mkdtemp
from weakref import finalize

from tallystick.network.wire.errors import OperationalError
from tallystick.node.core.events import Forget
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.ledger.pruning_boundary import whole_from
from tallystick.node.core.replica import Replica
from tallystick.node.core.sync.block_outlines import is_whole
from tallystick.node.maintenance.atomic_swap import StagingFolder
from tallystick.node.maintenance.join.procedure import Joined, join_in
from tallystick.node.maintenance.peer_client import CatchUpClient, PeerBlocks, PeerLinks
from tallystick.node.maintenance.prune.archive import Archive
from tallystick.node.maintenance.prune.pruner import Pruned, next_prunable_range, next_windows
from tallystick.node.maintenance.prune.unarchive import restore_blocks
from tallystick.node.maintenance.repair.procedure import Repaired, RepairTarget, repair_in
from tallystick.node.maintenance.verify.checked_reads import final_of
from tallystick.node.maintenance.verify.findings import silent
from tests.sim.checkers import Violation, hold
from tests.sim.damage import damage, height_of, keepers
from tests.sim.disk import Copy, PowerLost, SimStore
from tests.sim.errand import Errand
from tests.sim.folder import LEDGER, SimFolder
from tests.sim.hosts import OBSERVER, Host
from tests.sim.nemesis import Nemesis
from tests.sim.upkeep import DIES_AFTER, Upkeep
from tests.sim.world import World


class Tending:
    """Carries out the plan's ledger maintenance in one simulated world."""

    def __init__(self, world: World, nemesis: Nemesis, upkeep: Upkeep) -> None:
        self.world, self.nemesis, self.upkeep = world, nemesis, upkeep
        self.draw = Random(f"upkeep/{world.plan.engine}/{world.plan.seed}")
        self._first = {member.id for member in world.genesis.members}
        """The genesis validators, which never need to join."""
        self._archives: dict[str, Archive] = {}
        """Each host's archive of pruned data, stored on a real disk without faults."""
        self._wants_back: dict[str, None] = {}
        """The hosts that restore their archive before they start."""
        self._rotten: dict[str, tuple[str, int]] = {}
        """Maps each host with a corrupt disk to the kind of damage and the number of replaced
        ledgers that it had then.
        """
        self._forgotten: dict[str, Copy] = {}
        """The contents of each validator's disk before its ledger was lost."""
        self._looked_after: dict[str, bool] = {}
        """The hosts whose maintenance is done, so that their node starts next."""
        world.errand_due, world.errand_over = self._due, self._over
        world.may_be_lost = self._may_be_missed

    def begin(self) -> None:
        for at_ms in self.upkeep.wipes_ms:
            self.world.at(at_ms, self._wipe)
        for at_ms in self.upkeep.forgets_ms:
            self.world.at(at_ms, self._forget)
        for at_ms in self.upkeep.rots_ms:
            self.world.at(at_ms, self._rot)
        for at_ms in self.upkeep.rots_together_ms:
            self.world.at(at_ms, self._rot_together)
        for at_ms in self.upkeep.puts_back_ms:
            self.world.at(at_ms, self._put_back)
        if self.upkeep.prunes_every_ms:
            self._prune()

    def _wipe(self) -> None:
        (observer,) = self.world.by_node[OBSERVER]
        if not self.world.healed:
            self._count("disk lost")
            self._wants_back.pop(observer.name, None)
            self.world.wipe(observer, self.draw.choice((1, 100, 800)))

    def _forget(self) -> None:
        """Delete the ledger, but not the guard, of a validator that has signed. It must not rejoin
        under its id, because it has forgotten its votes.
        """
        signed = [host for host in self.world.honest if isinstance(host.core, Replica) and host.disk.guard.read()]  # fmt: skip
        if signed and not self.world.healed:
            host = self.draw.choice(signed)
            self.world.crash(host, None)
            self._forgotten[host.name] = copy = host.disk.copy()
            host.disk.restore(Copy({}, copy.guard))
            self.world.start(host)

    def _rot(self) -> None:
        """Delete, modify or misplace a row on one disk. Only one disk is corrupt at a time, so
        other nodes still have the row.
        """
        up = [
            host for host in self.world.honest if host.core is not None and host.core.ledger.height
        ]
        alone = self.world.plan.members == 1  # no peer could supply its blocks
        if self.world.healed or self._rotten or self.world.plan.changes or alone or not up:
            return
        self._damage(self.draw.choice(up), self.draw)

    def _damage(self, host: Host, draw: Random) -> None:
        self.world.crash(host, None)
        how = damage(draw, host.disk.store)
        if how is not None:
            self._rotten[host.name] = (how, _replaced(host))
            self._count(f"row {how.split()[0]}")
        self.world.start(host)

    def _rot_together(self) -> None:
        """Corrupt the same or different rows on several disks, even while other disks are being
        repaired.
        """
        sound = [host for host in self.world.honest if host.core is not None and host.core.ledger.height and host.name not in self._rotten]  # fmt: skip
        if self.world.healed or not sound:
            return
        struck = self.draw.sample(sound, self.draw.randint(1, len(sound)))
        while struck and not self._mendable(struck):
            struck.pop()
        number, same = self.draw.getrandbits(32), self.draw.random() < 0.5
        for host in struck:
            self._damage(host, Random(number) if same else self.draw)
        self._count(f"{len(struck)} disks at once")

    def _mendable(self, struck: Sequence[Host], gone: Host | None = None) -> bool:
        """Return whether another node could supply every block to these hosts and to the already
        damaged ones.
        """
        named = {host.name for host in struck} | self._rotten.keys()
        damaged = [host for host in self.world.hosts if host.name in named]
        sound = [host for host in self.world.honest if host.name not in named and host is not gone]
        return bool(keepers(sound, max(map(height_of, damaged), default=0)))

    def _may_be_missed(self, host: Host) -> bool:
        """Return whether all pending repairs can complete without this host."""
        return not self._rotten or self._mendable((), host)

    def _prune(self) -> None:
        """Prune one block range online, like `node.maintenance.prune.online_pruner`. The other
        nodes keep their blocks for lagging peers.
        """
        host = self.draw.choice((self.world.hosts[0], *self.world.by_node[OBSERVER]))
        late_ms = self._let_go(host) if self._may_prune(host) else 0
        wait_ms = 1 + self.draw.randrange(2 * self.upkeep.prunes_every_ms)
        self.world.at(late_ms + wait_ms, self._prune)

    def _may_prune(self, host: Host) -> bool:
        runs = host.honest and host.core is not None and self.world.now_ms >= host.paused_until_ms
        has_last_copy = self.upkeep.rots_together_ms and not self._may_be_missed(host)
        return runs and not has_last_copy

    def _let_go(self, host: Host) -> int:
        """Start pruning one block range on the host, and return how long it will take in
        milliseconds.
        """
        store, genesis = host.disk.store, self.world.genesis
        for pairs in next_windows(store, genesis):
            self.world.step(host, Forget(pairs, 0))
        if host.core is None:
            return 0  # the host lost power in the meantime
        piece = next_prunable_range(
            store, genesis, may_be_retaken=host.core.ledger.state.ids.may_be_retaken
        )
        if piece is None:
            return 0
        if piece.rows:
            self._archive_of(host).keep(piece.first, piece.last, piece.rows)
        self._count("pruned")
        # Run only some of the steps before looking for the next range, as after a power failure.
        steps, process = piece.steps[: 1 + self.draw.randrange(len(piece.steps))], host.core

        def leave() -> None:
            if host.core is process and self._may_prune(host):
                for pairs in steps:
                    self.world.step(host, Forget(pairs, piece.read_at))

        late_ms = self.upkeep.prunes_late_ms and self.draw.randrange(self.upkeep.prunes_late_ms)
        if late_ms:
            self.world.at(late_ms, leave)
        else:
            leave()
        return late_ms

    def _archive_of(self, host: Host) -> Archive:
        if host.name not in self._archives:
            folder = Path(mkdtemp(prefix="tallystick-sim-"))
            finalize(self, rmtree, folder)
            self._archives[host.name] = Archive(folder)
        return self._archives[host.name]

    def _put_back(self) -> None:
        """Stop a pruned node so that it restores its old transactions from its archive."""
        pruned = [
            host
            for host in self.world.honest
            if host.core is not None and host.name in self._archives
        ]
        if pruned and not self.world.healed:
            host = self.draw.choice(pruned)
            self.world.crash(host, None)
            self._wants_back[host.name] = None
            self.world.start(host)

    # -- before a node starts ----------------------------------------------------------------------

    def _due(self, host: Host) -> Errand | None:
        """Return the maintenance command that must run before this host's node starts, or None."""
        if self._looked_after.pop(host.name, False) or not host.honest:
            return None
        folder = SimFolder(host.name, host.disk)
        if host.name in self._rotten:
            return self._repair(host, folder)
        if host.name in self._wants_back:
            return self._unpack(host, folder)
        first = host.node in self._first and host.name not in self._forgotten
        if first or (folder.has(LEDGER) and not StagingFolder(folder, "join").exists):
            return None
        if not self.world.healed:
            host.disk.changes_left = self.draw.choice(DIES_AFTER)
        host.down_for_ms = self.draw.choice((1, 50, 400))
        self._count("join begun")
        signed, keys = host.disk.guard.read() is not None, self.world.keys

        async def join(open_links: Callable[[], PeerLinks]) -> Joined | None:
            peers = CatchUpClient(open_links)
            return await join_in(folder, self.world.genesis, peers, silent, signed, keys.verify)

        return Errand("join", join, host.clock.read(self.world.now_ms))

    def _repair(self, host: Host, folder: SimFolder) -> Errand:
        """Return a run of `ledger repair` for a host with a corrupt disk. It is repeated until it
        completes.
        """
        if not self.world.healed:
            host.disk.changes_left = self.draw.choice(DIES_AFTER)
        host.down_for_ms = self.draw.choice((1, 50, 400))
        genesis, verify = self.world.genesis, self.world.keys.verify
        node = RepairTarget(folder.path, genesis, host.node != OBSERVER, host.disk.guard.read())

        async def repair(open_links: Callable[[], PeerLinks]) -> Repaired:
            ask = PeerBlocks(open_links).ask
            return await repair_in(folder, node, ask, silent, False, False, verify)

        return Errand("repair", repair, host.clock.read(self.world.now_ms))

    def _unpack(self, host: Host, folder: SimFolder) -> Errand:
        """Return a run of `ledger prune --put-back`."""
        if not self.world.healed:
            host.disk.changes_left = self.draw.choice(DIES_AFTER)
        host.down_for_ms = self.draw.choice((1, 50, 400))
        archive = self._archive_of(host)

        async def unpack(_: Callable[[], PeerLinks]) -> Pruned:
            genesis, verify = self.world.genesis, self.world.keys.verify
            return restore_blocks(folder.ledger(), genesis, archive, check_vote=verify)

        return Errand("put back", unpack, host.clock.read(self.world.now_ms))

    def _over(self, host: Host, errand: Errand) -> None:
        """Handle the end of a maintenance command: start the node on success, or run the command
        again.
        """
        error = errand.task.exception()
        if host.name in self._forgotten:
            refused = isinstance(error, OperationalError) and "spare id" in str(error)
            hold(refused, "I5", f"{host.name} has signed, lost its ledger, and joins: {error!r}")
            self._count("join refused")
            self.world.crash(host, 1)
            host.disk.restore(self._forgotten.pop(host.name))
        elif error is None:
            self._installed(host, errand.task.result())
            self.world.crash(host, None)
            self.world.start(host)
        elif isinstance(error, PowerLost | OperationalError):
            why = "cut off" if isinstance(error, PowerLost) else "given up"
            self._count(f"{errand.name} {why}")
            self.world.crash(host, host.down_for_ms)
        else:
            what = f"{errand.name} on {host.name} raised {type(error).__name__}: {error}"
            raise Violation("crash", what) from error

    def _installed(self, host: Host, done: Joined | Repaired | Pruned | None) -> None:
        self._looked_after[host.name] = True
        if isinstance(done, Repaired):
            how, replaced = self._rotten.pop(host.name)
            # If the power failed after the ledger was swapped but before that was reported, the
            # next run had nothing to do.
            noticed = done.rebuilt or _replaced(host) > replaced
            hold(noticed, "I13", f"{host.name} has {how}, and nobody noticed")
            self._count("repaired")
        elif isinstance(done, Pruned):
            del self._wants_back[host.name]
            self._count("put back")
            self._is_whole(host, host.disk.store)
        else:
            self._count("joined" if done else "nothing to join")
        store = host.disk.store
        if store.snapshot():  # a swap begun by an earlier process does not report what it installed
            hold(
                store.get(schema.FINAL) is not None,
                "I13",
                f"{host.name} has half a ledger in place",
            )
            self.world.chain.installed(host.name, Ledger(self.world.genesis, store))
            host.durable = final_of(store.get(schema.FINAL))

    # -- afterwards --------------------------------------------------------------------------------

    def afterwards(self) -> None:
        """Check that pruning lost nothing: each archive restores its ledger completely."""
        for name, archive in self._archives.items():
            host = self.world.host(name)
            if host.honest:
                store = SimStore(host.disk.store.snapshot())
                try:
                    restore_blocks(
                        store, self.world.genesis, archive, check_vote=self.world.keys.verify
                    )
                except OperationalError as error:
                    raise Violation(
                        "I3", f"{host.name}'s archive does not come back: {error}"
                    ) from error
                self._is_whole(host, store)

    def _is_whole(self, host: Host, store: SimStore) -> None:
        """Check that the ledger is complete from block 1. The observer may have rejoined, so its
        check starts where its ledger and archive meet.
        """
        first = whole_from(store)
        hold(first == 1 or host.node == OBSERVER, "I3", f"{host.name} has blocks from {first} on, and no others in its archive")  # fmt: skip
        ledger = Ledger(self.world.genesis, store)
        for height in range(first, ledger.height + 1):
            record = ledger.block(height)
            whole = record is not None and is_whole(record)
            hold(whole, "I3", f"{host.name} has lost the transactions of {height}")

    def _count(self, what: str) -> None:
        self.nemesis.count(f"upkeep: {what}")


def _replaced(host: Host) -> int:
    """Return the number of replaced ledgers in the host's data directory."""
    return len({name.split("/")[0] for name in host.disk.beside if name.startswith("old-")})
