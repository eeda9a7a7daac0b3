"""Finds the strings of a large collection that equal, start with or resemble a query.

`_name_search.c` computes the edit distances of 512 strings together, with one bit for each. If it
was not compiled, rapidfuzz compares the strings that share enough letters with the query.
"""

import sys
from bisect import bisect_left
from collections.abc import Mapping, Sequence
from functools import cached_property
from itertools import chain
from typing import Final

import numpy as np
from numpy.typing import NDArray
from rapidfuzz import process
from rapidfuzz.distance import OSA

try:
    from tallystick.services.fraud.screening._name_search import find_similar

    COMPILED = True
except ImportError:
    COMPILED = False

_CHUNK: Final = 512
_BUCKETS: Final = 32
"""Similar strings are compared by code points modulo this number, which keeps a to z apart. A
collision can only lower a distance."""


class Postings:
    """Strings, each with the numbers of the places where it occurs.

    A search returns occurrences: the place and the edit distance, as two native 32-bit integers.
    """

    def __init__(self, places: Mapping[str, Sequence[int]]) -> None:
        self._keys = sorted(places)
        groups = [places[key] for key in self._keys]
        bounds = np.cumsum([0, *map(len, groups)])
        occurrences = np.zeros((bounds[-1], 2), np.uint32)
        occurrences[:, 0] = np.fromiter(chain.from_iterable(groups), np.uint32)
        self._occurrences, self._offsets = occurrences.tobytes(), (8 * bounds).data
        # The other tables are ordered by length.
        lengths = np.fromiter(map(len, self._keys), np.intp)
        order = np.argsort(lengths, kind="stable")
        self._strings, lengths = np.array(self._keys, object)[order], lengths[order]
        planes, first_planes = _build_planes(self._strings, lengths)
        rows = np.array((first_planes, lengths, bounds[order], bounds[order + 1]), np.uint32).T
        self._tables = planes, rows.tobytes(), self._occurrences
        if not COMPILED:
            _ = self._fallback_tables  # so that no payment waits for them

    def find_by_prefix(self, prefix: str) -> bytes:
        """Return the occurrences of the strings that start with `prefix`."""
        start = bisect_left(self._keys, prefix)
        end = bisect_left(self._keys, prefix + chr(sys.maxunicode))
        return self._occurrences[self._offsets[start] : self._offsets[end]]

    def find(self, query: str, edits_max: int = 0) -> bytes:
        """Return the occurrences of the strings that at most `edits_max` insertions, deletions,
        substitutions or transpositions turn into the query.
        """
        if not edits_max:
            start = bisect_left(self._keys, query)
            end = start + (query in self._keys[start : start + 1])
            return self._occurrences[self._offsets[start] : self._offsets[end]]
        if COMPILED:
            return find_similar(self._tables, query, edits_max)
        strings, masks, (_, lengths, firsts, ends) = self._fallback_tables
        start, end = lengths.searchsorted((len(query) - edits_max, len(query) + edits_max + 1))
        # Each letter that one string has and the other lacks takes an edit.
        masks, mask = masks[start:end], np.uint64(_letter_mask(query))
        min_edits = np.maximum(np.bitwise_count(masks & ~mask), np.bitwise_count(~masks & mask))
        if not len(candidates := np.flatnonzero(min_edits <= edits_max) + start):
            return b""
        queries, choices = [_fold_letters(query)], strings[candidates].tolist()
        distances = np.asarray(process.cdist(queries, choices, scorer=OSA.distance), np.intp)[0]
        is_within = distances <= edits_max
        firsts, ends = firsts[candidates[is_within]], ends[candidates[is_within]]
        counts = ends - firsts
        rows = (ends - counts.cumsum()).repeat(counts) + np.arange(counts.sum())
        occurrences = np.frombuffer(self._occurrences, np.uint32).reshape(-1, 2)[rows]
        occurrences[:, 1] = distances[is_within].repeat(counts)
        return bytes(occurrences.tobytes())

    @cached_property
    def _fallback_tables(self) -> tuple[NDArray[np.object_], NDArray[np.uint64], NDArray[np.intp]]:
        strings = np.array(list(map(_fold_letters, self._strings)), object)
        columns = np.frombuffer(self._tables[1], np.uint32).reshape(-1, 4).T.astype(np.intp, "C")
        return strings, np.fromiter(map(_letter_mask, self._strings), np.uint64), columns


def _build_planes(
    strings: NDArray[np.object_], lengths: NDArray[np.intp]
) -> tuple[bytes, list[int]]:
    """Return, for each chunk of strings, position and letter, a bitmap of the strings that have it
    there. Also return the number of the first bitmap of each string's chunk.
    """
    planes, first_planes = bytearray(), []
    for start in range(0, len(strings), _CHUNK):
        chunk_lengths = lengths[start : start + _CHUNK]
        text = "".join(strings[start : start + _CHUNK]).encode("utf-32-le")
        owners, positions = np.nonzero(np.arange(chunk_lengths[-1]) < chunk_lengths[:, None])
        bits = np.zeros((chunk_lengths[-1], _BUCKETS, _CHUNK), bool)
        bits[positions, np.frombuffer(text, "<u4") % _BUCKETS, owners] = True
        first_planes += [8 * len(planes) // _CHUNK] * len(chunk_lengths)
        planes += np.packbits(bits, bitorder="little").view("<u8").astype(np.uint64).tobytes()
    return bytes(planes), first_planes


def _fold_letters(text: str) -> bytes:
    return bytes([ord(letter) % _BUCKETS for letter in text])


def _letter_mask(text: str) -> int:
    """Return one bit for each letter that occurs, and a second for each that occurs again."""
    once = twice = 0
    for code_point in map(ord, text):
        bit = 1 << code_point % _BUCKETS
        twice |= once & bit
        once |= bit
    return twice << _BUCKETS | once
