"""Random draws that are identical on every Python version and platform.

Python guarantees a stable sequence only for `Random.random`. All draws derive from it through basic
IEEE 754 arithmetic. They avoid `math.exp` and `**`, which depend on the C library, and `sum` over
floats, whose rounding changed in Python 3.12.
"""

from collections.abc import Iterator, Sequence
from random import Random
from typing import TypeVar

T = TypeVar("T")


class RandomSource:
    """A seeded source of the distributions that the scenarios use."""

    def __init__(self, seed: int) -> None:
        self.unit = Random(seed).random

    def chance(self, probability: float) -> bool:
        return self.unit() < probability

    def uniform(self, low: float, high: float) -> float:
        return low + (high - low) * self.unit()

    def integer(self, low: int, high: int) -> int:
        """Return an integer from `low` to `high`, both included."""
        return low + int((high - low + 1) * self.unit())

    def choice(self, items: Sequence[T]) -> T:
        return items[int(len(items) * self.unit())]

    def choose_popular(self, items: Sequence[T]) -> T:
        """Choose an item, favouring the first: the first quarter receives half of the draws."""
        position = self.unit()
        return items[int(len(items) * position * position)]

    def sample(self, items: Sequence[T], count: int) -> list[T]:
        """Return up to `count` distinct items in random order."""
        pool = list(items)
        return [pool.pop(int(len(pool) * self.unit())) for _ in range(min(count, len(pool)))]

    def log_normal(self, median: float, sigma: float) -> float:
        """Return an approximately log-normal value."""
        unit = self.unit
        normal = (unit() + unit() + unit() + unit() - 2.0) * 1.7320508
        # (1 + x/32)^32 approximates exp(x).
        factor = 1.0 + sigma * normal / 32.0
        for _ in range(5):
            factor *= factor
        return median * factor

    def draw_event_days(self, per_day: float, first: int, end: int) -> Iterator[int]:
        """Yield the day of each event in `[first, end)`, for irregular events at a mean rate."""
        expected = per_day * (end - first)
        for _ in range(int(expected * self.uniform(0.7, 1.3) + self.unit())):
            yield first + int((end - first) * self.unit())

    def draw_bill_amount(self, dollars: float) -> int:
        """Return cents as on a bill: mostly arbitrary, sometimes whole dollars or ending in 99."""
        style = self.unit()
        if style < 0.65:
            return max(50, int(dollars * 100))
        whole_dollars_minor = max(1, int(dollars)) * 100
        return whole_dollars_minor if style < 0.85 else whole_dollars_minor - 1

    def typed_amount(self, dollars: float) -> int:
        """Return cents as a payer would enter them: mostly a round number."""
        style = self.unit()
        if style < 0.15:
            return max(50, int(dollars * 100))
        if style < 0.4 or dollars < 10:
            step = 1
        elif dollars < 200:
            step = 5
        else:
            step = 50
        return max(1, int(dollars / step + 0.5)) * step * 100
