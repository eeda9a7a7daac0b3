"""A set of block heights that takes about a bit for each, for jobs that visit every block."""

from collections.abc import Iterable, Iterator
from collections.abc import Set as AbstractSet
from typing import Final

_PAGE_HEIGHTS: Final = 4_096


class HeightSet(AbstractSet[int]):
    """A growing set that iterates in ascending order."""

    def __init__(self, heights: Iterable[int] = ()) -> None:
        self._bits_by_page: dict[int, int] = {}
        self.update(heights)

    def add(self, height: int) -> None:
        page, offset = divmod(height, _PAGE_HEIGHTS)
        self._bits_by_page[page] = self._bits_by_page.get(page, 0) | 1 << offset

    def update(self, heights: Iterable[int]) -> None:
        for height in heights:
            self.add(height)

    def __contains__(self, height: object) -> bool:
        if not isinstance(height, int):
            return False
        page, offset = divmod(height, _PAGE_HEIGHTS)
        return bool(self._bits_by_page.get(page, 0) >> offset & 1)

    def __iter__(self) -> Iterator[int]:
        for page, bits in sorted(self._bits_by_page.items()):
            for offset in range(bits.bit_length()):
                if bits >> offset & 1:
                    yield page * _PAGE_HEIGHTS + offset

    def __len__(self) -> int:
        return sum(bits.bit_count() for bits in self._bits_by_page.values())
