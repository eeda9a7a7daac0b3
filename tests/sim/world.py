"""Extends the kernel with the faults that the nemesis injects into processes, disks, clocks and the
network.
"""

from tallystick.common.errors import OperationalError
from tallystick.consensus.accountability.double_sign_guard import GUARD_RECORD
from tallystick.network.wire.ids import NodeId
from tallystick.node.core.events import PeerDown, PeerUp
from tallystick.node.core.ledger import schema
from tallystick.node.core.replica import Replica
from tests.sim.checkers import Violation
from tests.sim.crypto import Signer
from tests.sim.disk import DiskBackup, SimStore
from tests.sim.hosts import OBSERVER, Host
from tests.sim.kernel import Kernel, MakeReplica
from tests.sim.net import Pair
from tests.sim.plan import IDEAL_CONDITIONS, SET_BACK, Plan

__all__ = ["OBSERVER", "Host", "MakeReplica", "World"]


class World(Kernel):
    """A simulation kernel that supports fault injection."""

    def __init__(self, plan: Plan, make_replica: MakeReplica = Replica) -> None:
        super().__init__(plan, make_replica)
        self.refusals = 0
        """How often a node was started with an outdated database."""
        self._backups: dict[str, DiskBackup] = {}

    @property
    def host_names(self) -> list[str]:
        return [host.name for host in self.hosts]

    @property
    def nodes(self) -> list[int]:
        return sorted(self.by_node)

    def get_host(self, name: str) -> Host:
        return next(host for host in self.hosts if host.name == name)

    def arm_crash(self, name: str, point: str, back_after_ms: int, tear_at: float = 0.5) -> None:
        host = self.get_host(name)
        if point == "now" or host.node == OBSERVER:
            return self.crash(host, back_after_ms)
        host.down_for_ms = back_after_ms
        host.disk.crash_point, host.disk.tear_at = point, tear_at
        return None

    def pause(self, name: str, for_ms: int) -> None:
        """Pause a process, like SIGSTOP. Events queue up and are delivered when it resumes."""
        host = self.get_host(name)
        if host.is_up and self.now_ms >= host.paused_until_ms:
            host.paused_until_ms = self.now_ms + for_ms
            life = host.incarnation
            self.schedule(for_ms, lambda: self._resume(host, life))

    def keep_busy(self, host: Host, for_ms: int) -> None:
        """Like `pause`, but add to a pause that is in progress."""
        until_ms = host.paused_until_ms = max(host.paused_until_ms, self.now_ms) + for_ms
        life = host.incarnation

        def resume_if_done() -> None:
            if host.paused_until_ms == until_ms:
                self._resume(host, life)

        self.schedule(until_ms - self.now_ms, resume_if_done)

    def _resume(self, host: Host, incarnation: int) -> None:
        if host.incarnation != incarnation:
            return
        host.paused_until_ms = 0
        backlog, host.backlog = host.backlog, []
        for event in backlog:
            self.schedule_event(host, 0, event)

    def cut_links(self, pairs: set[Pair], noticed: bool, for_ms: int) -> None:
        new_cuts = pairs - self.net.cut
        self.net.cut |= new_cuts
        if self.trace_lines is not None:
            self.trace_lines.append(
                f"{self.now_ms:6} {'':12} -- cut {sorted(new_cuts)} for {for_ms}"
            )
        for sender, to in sorted(new_cuts) if noticed else ():
            for host in self.by_node[to]:
                self._schedule_link_event(host, 100, PeerDown(NodeId(sender)))
            self._reported_down.add((to, sender))
        self.schedule(for_ms, lambda: self._restore_links(new_cuts))

    def _restore_links(self, pairs: set[Pair]) -> None:
        self.net.cut -= pairs
        for sender, to in sorted(pairs):
            if (to, sender) in self._reported_down:
                self._reported_down.discard((to, sender))
                for host in self.by_node[to]:
                    if any(peer.is_up for peer in self.by_node[sender]):
                        self._schedule_link_event(
                            host, 1 + self.rng.randrange(50), PeerUp(NodeId(sender))
                        )

    def slow_disk(self, name: str, factor: int, for_ms: int) -> None:
        host = self.get_host(name)
        host.disk_factor = factor

        def restore_speed() -> None:
            host.disk_factor = 1

        self.schedule(for_ms, restore_speed)

    def jump_clock(self, name: str, by_ms: int) -> None:
        host = self.get_host(name)
        if host.honest:
            limit_ms = self.plan.parameters.precision_ms // 2
            offset_ms = host.clock.offset_ms
            min_jump_ms = -limit_ms - offset_ms if by_ms < 0 else 0
            host.clock.jump(max(min_jump_ms, min(by_ms, limit_ms - offset_ms)))

    def step_wall_clocks(self, names: list[str], by_ms: int, for_ms: int) -> None:
        """Temporarily step these machines' wall clocks by minutes. Their monotonic clocks are
        unaffected.
        """
        hosts = [self.get_host(name) for name in names]
        for host in hosts:
            host.wall_offset_ms += by_ms

        def restore_clocks() -> None:
            for host in hosts if not self.healed else ():
                host.wall_offset_ms -= by_ms

        self.schedule(for_ms, restore_clocks)

    def swizzle(self, order: list[int], noticed: bool, step_ms: int, hold_ms: int) -> None:
        """Isolate nodes one after another, wait, then reconnect them in reverse order."""
        total_ms = (len(order) - 1) * step_ms + hold_ms
        for index, node in enumerate(order):
            for_ms = total_ms + (len(order) - 1 - 2 * index) * step_ms

            def isolate(node: int = node, for_ms: int = for_ms) -> None:
                if not self.healed:
                    self.cut_links(
                        self.net.isolation_links(node, self.nodes), noticed, max(1, for_ms)
                    )

            self.schedule(index * step_ms, isolate)

    # -- disks -------------------------------------------------------------------------------------

    def fail_read(self, name: str, back_after_ms: int) -> None:
        """Make the next disk read fail, which halts the node. The disk is readable again after a
        restart.
        """
        host = self.get_host(name)
        host.down_for_ms, host.disk.read_fails = back_after_ms, True

    def fail_write(self, name: str, persisted: bool, back_after_ms: int) -> None:
        """Make the next disk write fail, which halts the node. The data may still have been
        written.
        """
        host = self.get_host(name)
        host.down_for_ms, host.disk.write_fails = back_after_ms, "kept" if persisted else "lost"

    def fill_disk(self, name: str, for_ms: int, back_after_ms: int) -> None:
        """Fill the disk temporarily. The node halts, and halts again if it restarts before space is
        free.
        """
        host = self.get_host(name)
        host.down_for_ms, host.disk.full = max(20, back_after_ms), True

        def free_space() -> None:
            host.disk.full = False

        self.schedule(for_ms, free_space)

    def roll_back_disk(self, name: str, after_ms: int) -> None:
        """Restart a node with an older copy of its database.

        If the node has signed since the copy was made, the double-sign guard must make it refuse to
        start (I5), and its own disk is then restored. This does not apply to the observer, which
        signs nothing and has no guard.
        """
        host = self.get_host(name)
        backup = host.disk.take_backup()

        def restore_backup() -> None:
            if self.healed or not host.honest or not isinstance(host.core, Replica):
                return
            self.crash(host, 50)
            if _guard_sequence(host.disk.guard.read()) > _guard_sequence(
                backup.database.get(schema.GUARD)
            ):
                self.refusals += 1
                self._check_start_is_refused(host, backup)

        self.schedule(after_ms, restore_backup)

    def _check_start_is_refused(self, host: Host, backup: DiskBackup) -> None:
        store, now_ms = SimStore(backup.database), host.clock.read(self.now_ms)
        signer, guard = Signer(host.node, self.keys), host.disk.guard
        try:
            self.make_replica(self.genesis, store, signer, guard, now_ms, self.keys.verify)
        except OperationalError:
            return
        raise Violation("I5", f"{host.name} starts from a database older than its guard")

    def roll_back_machines(self) -> None:
        """Restore the planned validators from a whole-machine backup that includes both database
        and guard.

        They query their peers before signing, and halt. The simulated operator then repeats the
        rollback.
        """
        for host in self.hosts:
            is_target = host.node == self.plan.set_back
            if (is_target or self.plan.hostile.get(host.node) == SET_BACK) and not self.healed:
                backup = self._backups.get(host.name)
                # Startup uses the guard record in the database; the guard file may be older.
                guard = None if backup is None else backup.database.get(schema.GUARD)
                if is_target and backup is not None:
                    if not self.set_back.has_enough_holders(host, guard, self.hosts):
                        continue
                    host.honest = False
                self._backups[host.name] = host.disk.take_backup()
                if backup is not None:
                    self.crash(host, None)
                    host.disk.restore(backup)
                    self.start(host)
                    self.set_back.on_restored(host, guard, self.hosts)

    def wipe(self, host: Host, back_after_ms: int) -> None:
        """Restart a host with an empty disk. The caller must ensure that the host has never signed
        anything.
        """
        self.crash(host, back_after_ms)
        host.disk.restore(DiskBackup({}, None))
        host.durable = (0, b"")

    def send_from_removed_node(self, sender: NodeId, frame: bytes) -> None:
        """Deliver a frame from a removed validator to all other nodes."""
        for peer in self.broadcast_nodes:
            if peer != sender:
                self._transmit(sender, peer, frame)

    def stop(self) -> None:
        """Kill any maintenance commands that are still running at the end of the run."""
        for host in self.hosts:
            if host.maintenance is not None:
                host.maintenance.kill()

    # -- healing -----------------------------------------------------------------------------------

    def heal(self) -> None:
        """End all faults, so that every node is running and connected."""
        self.healed = True
        self.net.conditions = IDEAL_CONDITIONS
        self._restore_links(set(self.net.cut))
        for host in self.hosts:
            host.disk_factor, host.wall_offset_ms = 1, 0
            host.disk.clear_faults()
            if not host.is_up and host.honest:
                self.start(host)
            elif self.now_ms < host.paused_until_ms:
                self._resume(host, host.incarnation)
        for a in self.hosts:
            for b in self.hosts:
                if a.node < b.node and a.is_up and b.is_up:
                    self._connect(a, b)


def _guard_sequence(record: bytes | None) -> int:
    return GUARD_RECORD.decode(record).sequence if record is not None else 0
