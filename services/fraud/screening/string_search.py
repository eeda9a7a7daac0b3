"""Finds the strings of a large collection that equal, start with or resemble a query.

Each letter that one string has and the other lacks takes an edit. A string's letters fit in a
64-bit mask, so counting them for all strings takes microseconds and rules out most without losing a
result. rapidfuzz compares the rest.
"""

import sys
from bisect import bisect_left
from collections.abc import Mapping, Sequence
from itertools import chain
from typing import Final

import numpy as np
from numpy.typing import NDArray
from rapidfuzz import process
from rapidfuzz.distance import OSA

_BUCKETS: Final = 32
"""Letters are counted by code point modulo this number. A collision only weakens the filter."""

Indexes = NDArray[np.intp]


class StringSearch:
    """An immutable collection of strings."""

    def __init__(self, strings: Sequence[str]) -> None:
        lengths = np.array([len(text) for text in strings], np.intp)
        self._order = np.argsort(lengths, kind="stable")
        self._lengths = lengths[self._order]
        self._strings = np.array(strings, object)[self._order]
        self._masks = _build_letter_masks(self._strings.tolist(), self._lengths)

    def find_within_edit_distance(self, query: str, edits_max: int) -> tuple[Indexes, Indexes]:
        """Return the indexes of the strings that at most `edits_max` insertions, deletions,
        substitutions or transpositions turn into the query, and their distances.
        """
        # Filter cheaply by length and by unshared letters before computing any distance.
        start, end = self._lengths.searchsorted(
            (len(query) - edits_max, len(query) + edits_max + 1)
        )
        masks = self._masks[start:end]
        mask = np.uint64(_letter_mask(query))
        min_edits = np.maximum(np.bitwise_count(masks & ~mask), np.bitwise_count(~masks & mask))
        candidates = np.flatnonzero(min_edits <= edits_max) + start
        if not len(candidates):
            return candidates, candidates
        choices = self._strings[candidates].tolist()
        distances = np.asarray(process.cdist([query], choices, scorer=OSA.distance), np.intp)[0]
        is_within = distances <= edits_max
        return self._order[candidates[is_within]], distances[is_within]


class Postings:
    """Strings, each with the numbers of the places where it occurs."""

    def __init__(self, places: Mapping[str, Sequence[int]]) -> None:
        self._keys = sorted(places)
        self._search = StringSearch(self._keys)
        groups = [places[key] for key in self._keys]
        self._counts = np.fromiter(map(len, groups), np.intp)
        self._bounds = np.concatenate(([0], np.cumsum(self._counts)))
        self._places = np.fromiter(chain.from_iterable(groups), np.intp)

    def find_equal(self, key: str) -> Indexes:
        """Return the places of this string."""
        return self._find_range(key, key + "\0")

    def find_by_prefix(self, prefix: str) -> Indexes:
        """Return the places of the strings that start with `prefix`."""
        return self._find_range(prefix, prefix + chr(sys.maxunicode))

    def find_within_edit_distance(self, query: str, edits_max: int) -> tuple[Indexes, Indexes]:
        """Return the places of the strings within this edit distance, and their distances."""
        if not edits_max:
            places = self.find_equal(query)
            return places, np.zeros_like(places)
        indexes, distances = self._search.find_within_edit_distance(query, edits_max)
        if not len(indexes):
            return indexes, distances
        counts = self._counts[indexes]
        offsets = (self._bounds[indexes] - (counts.cumsum() - counts)).repeat(counts)
        return self._places[offsets + np.arange(len(offsets))], distances.repeat(counts)

    def _find_range(self, first: str, end: str) -> Indexes:
        start = bisect_left(self._keys, first)
        stop = bisect_left(self._keys, end)
        return self._places[self._bounds[start] : self._bounds[stop]]


def _letter_mask(text: str) -> int:
    """Return one bit for each letter that occurs, and a second for each that occurs again."""
    once = twice = 0
    for code_point in map(ord, text):
        bit = 1 << code_point % _BUCKETS
        twice |= once & bit
        once |= bit
    return twice << _BUCKETS | once


def _build_letter_masks(strings: Sequence[str], lengths: Indexes) -> NDArray[np.uint64]:
    """Return the `_letter_mask` of each string. The strings must be sorted by length."""
    code_points = np.frombuffer("".join(strings).encode("utf-32-le"), np.uint32)
    bits = np.uint64(1) << (code_points % _BUCKETS).astype(np.uint64)
    starts = np.cumsum(lengths) - lengths
    once, twice = np.zeros((2, len(strings)), np.uint64)
    for position in range(lengths.max(initial=0)):
        first = lengths.searchsorted(position + 1)
        letters = bits[starts[first:] + position]
        twice[first:] |= once[first:] & letters
        once[first:] |= letters
    masks: NDArray[np.uint64] = twice << np.uint64(_BUCKETS) | once
    return masks
