"""A machine in the simulated network, with its process, disk, clock and undelivered events."""

from dataclasses import dataclass, field

from tallystick.network.wire.ids import NodeId
from tallystick.node.core.events import Event
from tallystick.node.core.observer_replica import ObserverReplica
from tallystick.node.core.replica import Replica
from tallystick.node.runtime.clock import WallClock
from tests.sim.clock import Clock
from tests.sim.disk import SimDisk
from tests.sim.maintenance_process import MaintenanceProcess

OBSERVER = 1_000
"""The observer's node id."""


@dataclass(slots=True)
class Host:
    """One machine with one process, which may be down, paused or running."""

    name: str
    node: NodeId
    honest: bool
    clock: Clock
    """The host's clock. It serves as the monotonic clock in runs that step the wall clock by
    minutes (`wall_offset_ms`).
    """
    wall_offset_ms: int = 0
    """How far an operator or time server has set the wall clock ahead of `clock`."""
    wall: WallClock | None = None
    """The running node's wall clock, or None if the node reads only `clock`."""
    start_offset_ms: int = 0
    """The value of `wall_offset_ms` when the node started, which is the offset of its monotonic
    time from `clock`.
    """
    reported_offset_ms: int = 0
    """The wall clock offset that was last reported to the node."""
    disk: SimDisk = field(default_factory=SimDisk)
    core: Replica | ObserverReplica | None = None
    maintenance: MaintenanceProcess | None = None
    """The maintenance command that is running instead of the node, if any."""
    incarnation: int = 0
    paused_until_ms: int = 0
    backlog: list[Event] = field(default_factory=list)
    tick_ms: int | None = None
    idle_ticks: list[int] = field(default_factory=list)
    """The times of the latest consecutive ticks, with no other event between them."""
    disk_factor: int = 1
    write_due_ms: int = 0
    """When the disk completes its current write."""
    durable: tuple[int, bytes] = (0, b"")
    """The height and hash of the last final block on disk."""
    down_for_ms: int = 0
    lost: bool = False
    """Whether the machine and its disk are permanently lost."""

    @property
    def process(self) -> Replica | ObserverReplica | MaintenanceProcess | None:
        return self.maintenance if self.core is None else self.core

    @property
    def is_up(self) -> bool:
        """Whether a process is running on this host and receiving from its peers."""
        return self.process is not None
