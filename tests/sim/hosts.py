"""One machine of the simulated network: what runs there, a disk, a clock, and what it has not heard yet."""

from dataclasses import dataclass, field

from tallystick.network.wire.ids import NodeId
from tallystick.node.core.events import Event
from tallystick.node.core.observer_replica import Follower
from tallystick.node.core.replica import Replica
from tallystick.node.runtime.clock import WallClock
from tests.sim.clock import Clock
from tests.sim.disk import Disk
from tests.sim.errand import Errand

OBSERVER = 1_000
"""The observer's node id."""


@dataclass(slots=True)
class Host:
    """One machine with one process, which may be down, paused or alive."""

    name: str
    node: NodeId
    honest: bool
    clock: Clock
    """Steady, where the machine's clock is set by minutes (`set_ms`)."""
    set_ms: int = 0
    """How far people or time servers have set the time of day ahead of it."""
    wall: WallClock | None = None
    """What the running node reads then; None: it reads `clock` alone."""
    began_ms: int = 0
    """`set_ms` when the node began: its steady time is so much more than `clock`."""
    told_ms: int = 0
    """What it was last told of its time of day."""
    disk: Disk = field(default_factory=Disk)
    core: Replica | Follower | None = None
    errand: Errand | None = None
    """What runs in the node's place while its ledger is looked after."""
    life: int = 0
    paused_until_ms: int = 0
    backlog: list[Event] = field(default_factory=list)
    tick_ms: int | None = None
    idle_ticks: list[int] = field(default_factory=list)
    """When the last ticks came, with nothing else between them."""
    disk_factor: int = 1
    durable: tuple[int, bytes] = (0, b"")
    """Height and link of the last final block that is on the disk."""
    down_for_ms: int = 0
    lost: bool = False
    """It is gone for ever, with its disk."""

    @property
    def process(self) -> Replica | Follower | Errand | None:
        return self.errand if self.core is None else self.core

    @property
    def up(self) -> bool:
        """Something runs here and hears its peers."""
        return self.process is not None
