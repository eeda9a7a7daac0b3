"""Splits long lists of values, because databases limit the parameters of a statement."""

from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Final, TypeVar

T = TypeVar("T")

VALUES_PER_QUERY_MAX: Final = 1_000
"""Maximum number of values in one SQL condition."""


def batched(values: Iterable[T]) -> Iterator[list[T]]:
    """Split values into batches that are small enough for one SQL condition in any database."""
    iterator = iter(values)
    while batch := list(islice(iterator, VALUES_PER_QUERY_MAX)):
        yield batch
