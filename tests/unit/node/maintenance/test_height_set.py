"""Tests the compact set of heights against a plain one."""

import sys

from tallystick.node.maintenance.height_set import HeightSet


def test_height_set_behaves_like_a_sorted_set():
    heights = [2**40, 4_096, 0, 4_095, 7, 7]
    height_set = HeightSet(heights[:3]) | HeightSet(heights[2:])
    assert list(height_set) == sorted(set(heights))
    assert height_set == set(heights)
    assert [height for height in range(-1, 5_000) if height in height_set] == [0, 7, 4_095, 4_096]
    assert not HeightSet()


def test_height_set_takes_under_two_bits_per_height():
    pages = HeightSet(range(40_000))._bits_by_page
    assert sum(map(sys.getsizeof, (pages, *pages.values()))) < 40_000 // 4
