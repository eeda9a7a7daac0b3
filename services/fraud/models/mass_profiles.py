"""The forest of the half-space trees (Tan, Ting and Liu 2011): how many recent points fell into
each of many random regions of the unit cube.

A saved model holds only these counts. The seed and the order of the random draws in `_grow_tree`
determine the regions, so both are part of the stored format.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache
from random import Random
from typing import Final, TypeAlias

TREES: Final = 12
HEIGHT: Final = 8
WINDOW: Final = 1_000
"""Window size in points. Each point is compared with the previous window."""
SEED: Final = 20_111

_TREE_SIZE: Final = 2 ** (HEIGHT + 1) - 1
NODE_COUNT: Final = TREES * _TREE_SIZE
_MARGIN: Final = 0.15
"""The share at each end of a range in which it is never split."""
_SPARSE_MASS: Final = WINDOW // 10
"""Below this mass, a region's parts are too sparse to compare."""

Point: TypeAlias = Mapping[str, float]
_Split: TypeAlias = tuple[str, float]
"""A feature, and its lowest value in the right half."""


@dataclass(slots=True)
class MassProfiles:
    """The number of points in each node, in preorder, tree after tree."""

    latest: list[int] = field(default_factory=lambda: [0] * NODE_COUNT)
    """The masses of the window that is being filled."""
    reference: list[int] = field(default_factory=lambda: [0] * NODE_COUNT)
    """The masses of the previous window."""
    point_count: int = 0
    """The number of points in the latest window."""
    is_first_window: bool = True

    def add(self, point: Point) -> None:
        for path in _trace_paths(point):
            for node in path:
                self.latest[node] += 1
        self.point_count += 1
        if self.point_count == WINDOW:
            self.reference, self.latest = self.latest, [0] * NODE_COUNT
            self.point_count, self.is_first_window = 0, False

    def score(self, point: Point) -> float:
        """Return a value up to 1, which is higher if the previous window had fewer such points."""
        if self.is_first_window:
            return 0.0
        density = 0
        for path in _trace_paths(point):
            for depth, node in enumerate(path):
                density += self.reference[node] << depth
                if self.reference[node] < _SPARSE_MASS:
                    break
        return 1 - density / (NODE_COUNT * WINDOW)


def _trace_paths(point: Point) -> Iterator[list[int]]:
    """Yield for each tree the nodes that contain the point, from the root to a leaf."""
    splits = _grow_forest(tuple(point))
    for node in range(0, NODE_COUNT, _TREE_SIZE):
        path, right_offset = [node], 2**HEIGHT
        while (split := splits[path[-1]]) is not None:
            feature, threshold = split
            path.append(path[-1] + (1 if point[feature] < threshold else right_offset))
            right_offset //= 2
        yield path


@cache
def _grow_forest(features: tuple[str, ...]) -> Sequence[_Split | None]:
    rng, cube = Random(SEED), dict.fromkeys(sorted(features), (0.0, 1.0))
    return [split for _ in range(TREES) for split in _grow_tree(cube, HEIGHT, rng)]


def _grow_tree(
    region: Mapping[str, tuple[float, float]], height: int, rng: Random
) -> Iterator[_Split | None]:
    """Yield the splits in preorder, with None for a leaf. Wider ranges are split more often."""
    if height == 0:
        yield None
        return
    (feature,) = rng.choices(list(region), [high - low for low, high in region.values()])
    low, high = region[feature]
    margin = _MARGIN * (high - low)
    threshold = rng.uniform(low + margin, high - margin)
    yield feature, threshold
    for half in (low, threshold), (threshold, high):
        yield from _grow_tree({**region, feature: half}, height - 1, rng)
