"""The simulated network, which delays, loses, duplicates, reorders and blocks encoded frames.

Frames between two nodes stay in order, as on a WebSocket, unless the network conditions reorder
them. A cut link drops frames in one direction. The nemesis decides whether the two ends notice.
"""

from dataclasses import dataclass, field
from random import Random

from tests.sim.plan import Weather

Pair = tuple[int, int]


@dataclass(slots=True)
class Net:
    draw: Random
    weather: Weather
    cut: set[Pair] = field(default_factory=set)
    """The (from, to) links on which all frames are dropped."""
    _latest: dict[Pair, int] = field(default_factory=dict)
    """The arrival time of the last in-order frame on each link."""
    lost: int = 0

    def arrivals(self, sender: int, to: int, now_ms: int) -> list[int]:
        """Return a frame's arrival times: none if it is lost, one normally, and two if it is
        duplicated.
        """
        weather, draw = self.weather, self.draw
        if (sender, to) in self.cut or (weather.loss and draw.random() < weather.loss):
            self.lost += 1
            return []
        times = [self._arrival(sender, to, now_ms)]
        if weather.duplication and draw.random() < weather.duplication:
            times.append(now_ms + self._delay() + draw.randrange(200))
        return times

    def _arrival(self, sender: int, to: int, now_ms: int) -> int:
        at_ms = now_ms + self._delay()
        if self.weather.reorder and self.draw.random() < self.weather.reorder:
            return at_ms + self._delay()
        at_ms = max(at_ms, self._latest.get((sender, to), 0))
        self._latest[sender, to] = at_ms
        return at_ms

    def _delay(self) -> int:
        weather = self.weather
        return weather.delay_ms_min + int(self.draw.expovariate(1) * weather.delay_ms_mean)

    def isolate(self, node: int, nodes: list[int]) -> set[Pair]:
        """Return the links that isolate one node in both directions."""
        return {pair for other in nodes if other != node for pair in ((node, other), (other, node))}

    def halves(self, nodes: list[int]) -> set[Pair]:
        """Return the links that split the nodes into two groups of random size."""
        left = {node for node in nodes if self.draw.random() < 0.5}
        return {(a, b) for a in nodes for b in nodes if a != b and (a in left) != (b in left)}

    def bridge(self, nodes: list[int]) -> set[Pair]:
        """Return the links that split the nodes into two groups that both reach one bridge node."""
        middle = self.draw.choice(nodes)
        return {pair for pair in self.halves(nodes) if middle not in pair}

    def ring(self, nodes: list[int]) -> set[Pair]:
        """Return the links to cut so that each node reaches only its two neighbours."""
        order = list(nodes)
        self.draw.shuffle(order)
        count = len(order)
        place = {node: number for number, node in enumerate(order)}
        return {
            (a, b)
            for a in nodes
            for b in nodes
            if a != b and (place[a] - place[b]) % count not in (1, count - 1)
        }

    def one_way(self, nodes: list[int]) -> set[Pair]:
        """Return random links to cut in one direction only."""
        return {(a, b) for a in nodes for b in nodes if a != b and self.draw.random() < 0.3}
