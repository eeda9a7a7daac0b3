"""Finds the strings of a large collection that are similar to a query.

Two strings cannot have a longer common subsequence than they have letters in common. Counting those
for all strings at once takes microseconds and rules out most of them without losing a result.
rapidfuzz compares the rest.
"""

from collections.abc import Sequence
from typing import Final

import numpy as np
from numpy.typing import NDArray
from rapidfuzz import process
from rapidfuzz.distance import Indel

_BUCKETS: Final = 64
"""Letters are counted by code point modulo this number. A collision only weakens the filter."""


class StringSearch:
    """An immutable collection of non-empty strings."""

    def __init__(self, strings: Sequence[str]) -> None:
        self._strings = np.array(strings, object)
        self._lengths = np.array([len(text) for text in strings], np.int32)
        self._counts = np.zeros((_BUCKETS, len(strings)), np.int16)
        owners = np.repeat(np.arange(len(strings)), self._lengths)
        np.add.at(self._counts, (_letter_buckets("".join(strings)), owners), 1)

    def find_similar(
        self, query: str, minimum: float
    ) -> tuple[NDArray[np.intp], NDArray[np.float32]]:
        """Return the indexes of the strings whose normalized Indel similarity to the query is at
        least `minimum`, and their similarities.
        """
        common = np.zeros(len(self._strings), np.int16)
        for bucket, count in enumerate(np.bincount(_letter_buckets(query)).tolist()):
            if count:
                common += np.minimum(self._counts[bucket], count)
        percent = int(minimum * 100)
        candidates = np.flatnonzero(
            common.astype(np.int32) * 200 >= (self._lengths + len(query)) * percent
        )
        choices, scorer = self._strings[candidates].tolist(), Indel.normalized_similarity
        scores = np.asarray(process.cdist([query], choices, scorer=scorer))[0]
        is_similar = scores >= minimum
        return candidates[is_similar], scores[is_similar]


def _letter_buckets(text: str) -> NDArray[np.intp]:
    return np.frombuffer(text.encode("utf-32-le"), np.uint32).astype(np.intp) % _BUCKETS
