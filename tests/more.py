"""The earlier name of `tests.selection.rotate_after`."""

from tests.selection import rotate_after as split_quick_and_campaign

__all__ = ["split_quick_and_campaign"]
