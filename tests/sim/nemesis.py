"""The fault injector. It draws faults one at a time from those that the plan allows, and finally
heals them all.

A crash can occur at any durability boundary of a step, and each node restarts with its durable
data. Only clock errors persist. A node's clock is monotonic, so a clock that is set back appears to
stop.
"""

from dataclasses import dataclass, field
from random import Random
from typing import Protocol

from tests.sim.net import Pair, SimulatedNetwork
from tests.sim.plan import HOLES, LATER_CRASH_POINTS, Plan

TORN_CRASH_POINTS = (*LATER_CRASH_POINTS, HOLES)


class FaultTarget(Protocol):
    """The operations that the nemesis can perform on the simulated world."""

    @property
    def net(self) -> SimulatedNetwork: ...

    @property
    def host_names(self) -> list[str]:
        """The names of all hosts, running or not."""
        ...

    @property
    def nodes(self) -> list[int]: ...

    def arm_crash(
        self, name: str, point: str, back_after_ms: int, tear_at: float = 0.5
    ) -> None: ...

    def pause(self, name: str, for_ms: int) -> None: ...

    def cut_links(self, pairs: set[Pair], noticed: bool, for_ms: int) -> None: ...

    def slow_disk(self, name: str, factor: int, for_ms: int) -> None: ...

    def jump_clock(self, name: str, by_ms: int) -> None:
        """Step a host's clock forwards, or backwards if `by_ms` is negative. A backward step pauses
        a monotonic clock.
        """
        ...

    def step_wall_clocks(self, names: list[str], by_ms: int, for_ms: int) -> None: ...

    def fail_read(self, name: str, back_after_ms: int) -> None: ...

    def fail_write(self, name: str, is_persisted: bool, back_after_ms: int) -> None: ...

    def fill_disk(self, name: str, for_ms: int, back_after_ms: int) -> None: ...

    def roll_back_disk(self, name: str, after_ms: int) -> None: ...

    def swizzle(self, order: list[int], noticed: bool, step_ms: int, hold_ms: int) -> None: ...


@dataclass(slots=True)
class Nemesis:
    plan: Plan
    rng: Random
    target: FaultTarget
    fault_counts: dict[str, int] = field(default_factory=dict)
    """How often each fault was injected."""

    def inject_fault(self) -> None:
        """Inject one fault."""
        if not self.plan.faults:
            return
        rng, target = self.rng, self.target
        name = rng.choice(target.host_names)
        fault = rng.choice(self.plan.faults)
        self.count_fault(fault)
        match fault:
            case "crash":
                point = rng.choice(self.plan.crash_points)
                self.count_fault(f"crash: {point}")
                back_after_ms = rng.choice((1, 50, 400, 2_000))
                tear_at = rng.random() if point in TORN_CRASH_POINTS else 0.5
                target.arm_crash(name, point, back_after_ms, tear_at)
            case "blackout":
                for host_name in target.host_names:
                    target.arm_crash(host_name, "now", rng.randint(1, 300))
            case "pause":
                target.pause(name, rng.choice((50, 300, 1_500)))
            case "partition":
                target.cut_links(
                    self.draw_partition(rng), rng.random() < 0.5, rng.choice((100, 700, 2_500))
                )
            case "slow-disk":
                target.slow_disk(name, rng.choice((5, 30)), rng.choice((300, 1_500)))
            case "clock-jump":
                target.jump_clock(name, rng.randint(1, self.plan.parameters.precision_ms // 2))
            case _:
                self._inject_extended_fault(fault, name)

    def _inject_extended_fault(self, fault: str, name: str) -> None:
        """Inject one of the faults that the second random stream adds."""
        rng, target = self.rng, self.target
        back_after_ms = rng.choice((1, 50, 400, 2_000))
        match fault:
            case "read-error":
                target.fail_read(name, back_after_ms)
            case "write-error":
                target.fail_write(name, rng.random() < 0.5, back_after_ms)
            case "full-disk":
                target.fill_disk(name, rng.choice((300, 1_500)), back_after_ms)
            case "rolled-back-disk":
                target.roll_back_disk(name, rng.choice((100, 500, 2_000)))
            case "clock-back":
                target.jump_clock(name, -rng.randint(1, self.plan.parameters.precision_ms))
            case "swizzle":
                order = list(target.nodes)
                rng.shuffle(order)
                chosen = order[: rng.randint(1, len(order))]
                step_ms, hold_ms = rng.choice((20, 100, 400)), rng.choice((100, 700))
                target.swizzle(chosen, rng.random() < 0.5, step_ms, hold_ms)
            case "clock-set":
                target.step_wall_clocks(*self._draw_clock_error(name))
            case "sick-disk":
                target.slow_disk(name, 300, rng.choice((1_500, 4_000)))
            case _:
                raise ValueError(fault)

    def _draw_clock_error(self, name: str) -> tuple[list[str], int, int]:
        """Draw a clock error of several minutes that affects one machine, more than f, or all, and
        lasts for one reading or for seconds.
        """
        rng, names = self.rng, self.target.host_names
        count = rng.choice((1, min(len(names), self.plan.faults_max + 1), len(names)))
        self.count_fault(f"clock-set: {'all' if count == len(names) else count}")
        by_ms = rng.choice((-1, 1)) * rng.choice((30_000, 120_000, 600_000))
        chosen = [name] if count == 1 else rng.sample(names, count)
        return chosen, by_ms, rng.choice((50, 1_500, 4_000))

    def draw_partition(self, rng: Random) -> set[Pair]:
        """Return the links to cut for a partition of random shape. The network draws any choices
        within that shape.
        """
        net, nodes = self.target.net, self.target.nodes
        shape = rng.choice(self.plan.shapes)
        self.count_fault(f"partition: {shape}")
        match shape:
            case "isolate":
                return net.isolation_links(rng.choice(nodes), nodes)
            case "halves":
                return net.halves_links(nodes)
            case "bridge":
                return net.bridge_links(nodes)
            case "ring":
                return net.ring_links(nodes)
            case _:
                return net.one_way_links(nodes)

    def count_fault(self, what: str) -> None:
        self.fault_counts[what] = self.fault_counts.get(what, 0) + 1
