"""Finds every word of a list that `word_pairs` may pair with a word of a screened name.

Each word of each listed name has a number, its slot. A word's rank counts from 1 within its name,
and is 0 for a particle. A cost here never exceeds the real one.
"""

import struct
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import lru_cache
from itertools import count
from typing import Final

import numpy as np

from tallystick.services.fraud.screening import word_pairs
from tallystick.services.fraud.screening.normalization import Name, Word
from tallystick.services.fraud.screening.string_search import Postings
from tallystick.services.fraud.screening.vocabulary import PARTICLES

Pair = tuple[int, int, float, bool]
"""A screened word's rank, a slot, their cost, and whether one is the other's initial."""
_Group = tuple[int, bytes, bytes]
"""A screened word's rank, the occurrences of its partners, and their cost table."""

_LENGTHS: Final = np.array([*range(31), np.inf])
"""A cost table has a row for each edit distance, and a column for each of these lengths of the
listed word. The last stands for all longer words. An impossible pair costs infinity."""
_INITIAL_COSTS: Final = np.repeat(word_pairs.INITIAL_COST, len(_LENGTHS)).tobytes()
_ABBREVIATION_COSTS: Final = np.repeat(word_pairs.ABBREVIATION_COST, len(_LENGTHS)).tobytes()
_CUT_COSTS: Final = np.repeat(word_pairs.CUT_WORD_COST, len(_LENGTHS)).tobytes()
_JOIN_TOTALS: Final = word_pairs.SPACING_COST + word_pairs.COST_PER_EDIT * np.arange(2)
_JOIN_COSTS: Final = (_JOIN_TOTALS / word_pairs.JOINED_WORDS_MAX).repeat(len(_LENGTHS)).tobytes()
"""One word's share of the cost of joining words."""
_SOUND_EDITS: Final = (0, *word_pairs.SOUND_EDITS[1:])
"""Words with the same sound count as equal here, which covers the lower cost of an umlaut."""
_PAIR: Final = struct.Struct("IIQd")


class WordIndex:
    """An immutable index of the words of many names."""

    def __init__(self, names: Sequence[Name]) -> None:
        """Index every word of every name by its slot: its position among all their words."""
        slots_by_word = defaultdict[Word, list[int]](list)
        joins = defaultdict[str, list[int]](list)
        rows: list[tuple[int, int, int, int]] = []
        for number, name in enumerate(names):
            for sound, positions in word_pairs.list_joinable_words(name):
                joins[sound] += [len(rows) + position for position in positions]
            ranks = _rank_words(name)
            for word, rank in zip(name.words, ranks, strict=True):
                slots_by_word[word].append(len(rows))
                rows.append((number, rank, min(len(word.text), len(_LENGTHS) - 1), max(ranks)))
        texts = defaultdict[str, list[int]](list)
        sounds = defaultdict[str, list[int]](list)
        consonants = defaultdict[str, list[int]](list)
        full_forms = defaultdict[str, list[int]](list)
        for word, slots in slots_by_word.items():
            if word.text not in PARTICLES:
                texts[word.text] += slots
                sounds[word.sound] += slots
                consonants[word_pairs.strip_vowels(word.sound)] += slots
                for full_form in word.full_forms:
                    full_forms[full_form] += slots
        consonants.pop("", None)
        self._texts = Postings(texts)
        self._sounds = Postings(sounds)
        self._consonants = Postings(consonants)
        self._full_forms = Postings(full_forms)
        self._joins = Postings(joins)
        self._slots = np.array(rows, np.uint32).tobytes()
        self._rank_max = max((len(name.words) for name in names), default=0)

    def find_pairs(self, name: Name, budget: float) -> dict[int, list[Pair]]:
        """Return the possible pairs by listed name, if all words of either name can be paired for
        `budget` points. Pairs of unrelated words and pairs of particles are left out.
        """
        ranks = _rank_words(name)
        groups = [group for group in self._find_groups(name, ranks, budget) if group[1]]
        rank_max, unpaired_cost = max(self._rank_max, len(ranks)), word_pairs.UNRELATED_WORD_COST
        selected = select_pairs(groups, self._slots, max(ranks), rank_max, unpaired_cost, budget)
        pairs = defaultdict[int, list[Pair]](list)
        for number, slot, group_index, cost in _PAIR.iter_unpack(selected):
            rank, _, costs = groups[group_index]
            pairs[number].append((rank, slot, cost, costs is _INITIAL_COSTS))
        return pairs

    def _find_groups(self, name: Name, ranks: list[int], budget: float) -> Iterator[_Group]:
        """Yield the partners of each word, for each way in which words can match."""
        texts, letter_count = self._texts, name.letter_count
        for word, rank in zip(name.words, ranks, strict=True):
            if not rank:
                continue
            text, sound, full_forms = word
            edits_max, tables = _build_cost_tables(len(text), letter_count, budget)
            text_costs, sound_costs, vowel_costs = tables
            yield rank, texts.find(text, edits_max), text_costs
            sound_edits_max = word_pairs.max_phonetic_distance(word)
            yield rank, self._sounds.find(sound, sound_edits_max), sound_costs
            yield rank, self._consonants.find(word_pairs.strip_vowels(sound)), vowel_costs
            if text[0].isalpha():
                initials = texts.find_by_prefix(text) if len(text) == 1 else texts.find(text[0])
                yield rank, initials, _INITIAL_COSTS
            for occurrences in (self._full_forms.find(text), *map(texts.find, full_forms)):
                yield rank, occurrences, _ABBREVIATION_COSTS
            edits_max = 1 if len(sound) >= word_pairs.INEXACT_JOIN_LETTERS_MIN else 0
            yield rank, self._joins.find(sound, edits_max), _JOIN_COSTS
        if name.length >= word_pairs.FULL_FIELD_LENGTH and len(name.words[-1].text) > 1:
            # The name fills its field, so its last word may have been cut short.
            yield ranks[-1], texts.find_by_prefix(name.words[-1].text), _CUT_COSTS
        for sound, positions in word_pairs.list_joinable_words(name):
            edits_max = 1 if len(sound) + 1 >= word_pairs.INEXACT_JOIN_LETTERS_MIN else 0
            if occurrences := self._sounds.find(sound, edits_max):
                yield from ((ranks[position], occurrences, _JOIN_COSTS) for position in positions)


def _rank_words(name: Name) -> list[int]:
    ranks = count(1)
    return [0 if word.text in PARTICLES else next(ranks) for word in name.words]


@lru_cache(maxsize=2_048)
def _build_cost_tables(length: int, letter_count: int, budget: float) -> tuple[int, list[bytes]]:
    """Return the most edits that a word can afford, and its cost tables for similar spellings,
    similar sounds and equal consonants.
    """
    # The longer word sets the price, and a word with n edits has at most n letters more.
    edits_max = sum(
        edits * word_pairs.compute_edit_cost(length + edits, letter_count) <= budget
        for edits in range(1, length // 2 + 1)
    )
    edits = np.array([*range(edits_max + 1), *_SOUND_EDITS, word_pairs.TWO_VOWELS_EDITS])[:, None]
    costs = edits * (
        word_pairs.COST_PER_EDIT
        + word_pairs.PER_SHARE_OF_NAME / letter_count
        + word_pairs.PER_SHARE_OF_WORD / np.maximum(_LENGTHS, length)
    )
    costs[(costs > budget) | (2 * edits > np.minimum(_LENGTHS, length))] = np.inf
    return edits_max, [table.tobytes() for table in np.split(costs, (edits_max + 1, -1))]


def select_pairs(
    groups: list[_Group],
    slots: bytes,
    word_count: int,
    rank_max: int,
    unpaired_cost: float,
    budget: float,
    /,
) -> bytes:
    """Return the name, slot, group and cost of each possible pair, in any order, for the names in
    which the cheapest pairs of the screened or of the listed words total at most `budget`.
    """
    if not groups:
        return b""
    ranks, occurrences, tables = zip(*groups, strict=True)
    places, edits = np.frombuffer(b"".join(occurrences), np.uint32).reshape(-1, 2).T
    indexes = np.arange(len(groups)).repeat([len(group) // 8 for group in occurrences])
    names, listed_ranks, lengths, counts = np.frombuffer(slots, np.uint32).reshape(-1, 4)[places].T
    table_starts = np.cumsum([0, *map(len, tables)]) // 8
    costs = np.frombuffer(b"".join(tables))[table_starts[indexes] + edits * len(_LENGTHS) + lengths]
    numbers, columns = np.unique(names, return_inverse=True)
    is_within = np.zeros(len(places), bool)
    for rows, side_count in ((np.array(ranks)[indexes], word_count), (listed_ranks, counts)):
        savings = np.zeros((rank_max + 1, len(numbers)))
        np.maximum.at(savings, (rows, columns), unpaired_cost - costs)
        is_within |= side_count * unpaired_cost - savings[1:].sum(axis=0)[columns] <= budget
    is_within &= np.isfinite(costs)
    fields = (field[is_within].tolist() for field in (names, places, indexes, costs))
    return b"".join(map(_PAIR.pack, *fields))


with suppress(ImportError):
    from tallystick.services.fraud.screening._name_search import select_pairs
