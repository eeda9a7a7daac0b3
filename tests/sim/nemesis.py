"""The fault injector. It draws faults one at a time from those that the plan allows, and finally
heals them all.

A crash can occur at any durability boundary of a step, and each node restarts with its durable
data. Only clock errors persist. A node's clock is monotonic, so a clock that is set back appears to
stop.
"""

from dataclasses import dataclass, field
from random import Random
from typing import Protocol

from tests.sim.net import Net, Pair
from tests.sim.plan import HOLES, LATER_CRASH_POINTS, Plan

TORN = (*LATER_CRASH_POINTS, HOLES)


class Victims(Protocol):
    """The operations that the nemesis can perform on the simulated world."""

    @property
    def net(self) -> Net: ...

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

    def cut(self, pairs: set[Pair], noticed: bool, for_ms: int) -> None: ...

    def slow_disk(self, name: str, factor: int, for_ms: int) -> None: ...

    def clock_jump(self, name: str, by_ms: int) -> None:
        """Step a host's clock forwards, or backwards if `by_ms` is negative. A backward step pauses
        a monotonic clock.
        """
        ...

    def clock_set(self, names: list[str], by_ms: int, for_ms: int) -> None: ...

    def fail_read(self, name: str, back_after_ms: int) -> None: ...

    def fail_write(self, name: str, kept: bool, back_after_ms: int) -> None: ...

    def fill_disk(self, name: str, for_ms: int, back_after_ms: int) -> None: ...

    def roll_back_disk(self, name: str, after_ms: int) -> None: ...

    def swizzle(self, order: list[int], noticed: bool, step_ms: int, hold_ms: int) -> None: ...


@dataclass(slots=True)
class Nemesis:
    plan: Plan
    draw: Random
    victims: Victims
    struck: dict[str, int] = field(default_factory=dict)
    """How often each fault was injected."""

    def strike(self) -> None:
        """Inject one fault."""
        if not self.plan.faults:
            return
        draw, victims = self.draw, self.victims
        name = draw.choice(victims.host_names)
        fault = draw.choice(self.plan.faults)
        self.count(fault)
        match fault:
            case "crash":
                point = draw.choice(self.plan.crash_points)
                self.count(f"crash: {point}")
                back_after_ms = draw.choice((1, 50, 400, 2_000))
                tear_at = draw.random() if point in TORN else 0.5
                victims.arm_crash(name, point, back_after_ms, tear_at)
            case "blackout":
                for each in victims.host_names:
                    victims.arm_crash(each, "now", draw.randint(1, 300))
            case "pause":
                victims.pause(name, draw.choice((50, 300, 1_500)))
            case "partition":
                victims.cut(self.pairs(draw), draw.random() < 0.5, draw.choice((100, 700, 2_500)))
            case "slow-disk":
                victims.slow_disk(name, draw.choice((5, 30)), draw.choice((300, 1_500)))
            case "clock-jump":
                victims.clock_jump(name, draw.randint(1, self.plan.parameters.precision_ms // 2))
            case _:
                self._strike_later(fault, name)

    def _strike_later(self, fault: str, name: str) -> None:
        """Inject one of the faults that the second random stream adds."""
        draw, victims = self.draw, self.victims
        back_after_ms = draw.choice((1, 50, 400, 2_000))
        match fault:
            case "read-error":
                victims.fail_read(name, back_after_ms)
            case "write-error":
                victims.fail_write(name, draw.random() < 0.5, back_after_ms)
            case "full-disk":
                victims.fill_disk(name, draw.choice((300, 1_500)), back_after_ms)
            case "rolled-back-disk":
                victims.roll_back_disk(name, draw.choice((100, 500, 2_000)))
            case "clock-back":
                victims.clock_jump(name, -draw.randint(1, self.plan.parameters.precision_ms))
            case "swizzle":
                order = list(victims.nodes)
                draw.shuffle(order)
                chosen = order[: draw.randint(1, len(order))]
                step_ms, hold_ms = draw.choice((20, 100, 400)), draw.choice((100, 700))
                victims.swizzle(chosen, draw.random() < 0.5, step_ms, hold_ms)
            case "clock-set":
                victims.clock_set(*self._wrong_clocks(name))
            case "sick-disk":
                victims.slow_disk(name, 300, draw.choice((1_500, 4_000)))
            case _:
                raise ValueError(fault)

    def _wrong_clocks(self, name: str) -> tuple[list[str], int, int]:
        """Draw a clock error of several minutes that affects one machine, more than f, or all, and
        lasts for one reading or for seconds.
        """
        draw, names = self.draw, self.victims.host_names
        count = draw.choice((1, min(len(names), self.plan.faults_max + 1), len(names)))
        self.count(f"clock-set: {'all' if count == len(names) else count}")
        by_ms = draw.choice((-1, 1)) * draw.choice((30_000, 120_000, 600_000))
        chosen = [name] if count == 1 else draw.sample(names, count)
        return chosen, by_ms, draw.choice((50, 1_500, 4_000))

    def pairs(self, draw: Random) -> set[Pair]:
        """Return the links to cut for a partition of random shape. The network draws any choices
        within that shape.
        """
        net, nodes = self.victims.net, self.victims.nodes
        shape = draw.choice(self.plan.shapes)
        self.count(f"partition: {shape}")
        match shape:
            case "isolate":
                return net.isolate(draw.choice(nodes), nodes)
            case "halves":
                return net.halves(nodes)
            case "bridge":
                return net.bridge(nodes)
            case "ring":
                return net.ring(nodes)
            case _:
                return net.one_way(nodes)

    def count(self, what: str) -> None:
        self.struck[what] = self.struck.get(what, 0) + 1
