"""Finds every word of a list that `word_pairs` may pair with a word of a screened name.

Each word of each listed name has a number, its slot. A cost here never exceeds the real one.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

from tallystick.services.fraud.screening import word_pairs
from tallystick.services.fraud.screening.normalization import Name, Word
from tallystick.services.fraud.screening.string_search import Indexes, Postings
from tallystick.services.fraud.screening.vocabulary import PARTICLES

Costs = NDArray[np.float64]

_SOUND_EDITS: Final = np.array([0, *word_pairs.SOUND_EDITS[1:]])
"""Words with the same sound count as equal here, which covers the lower cost of an umlaut."""


class PairCandidates(NamedTuple):
    """Listed words that may pair with the screened word at `position`."""

    position: int
    slots: Indexes
    costs: Costs | float
    is_initial: bool = False


class WordIndex:
    """An immutable index of the words of many names."""

    def __init__(self, names: Sequence[Name]) -> None:
        """Index every word of every name by its slot: its position among all their words."""
        slots_by_word = defaultdict[Word, list[int]](list)
        joins = defaultdict[str, list[int]](list)
        lengths: list[int] = []
        for name in names:
            for sound, positions in word_pairs.list_joinable_words(name):
                joins[sound] += [len(lengths) + position for position in positions]
            for word in name.words:
                slots_by_word[word].append(len(lengths))
                lengths.append(len(word.text))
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
        self._lengths = np.array(lengths, np.intp)

    def find_pairable_words(self, name: Name, budget: float) -> Iterator[PairCandidates]:
        """Yield the listed words that may pair with a word of `name` for at most `budget` points.
        Pairs of unrelated words and pairs of particles are left out.
        """
        for position, word in enumerate(name.words):
            if word.text in PARTICLES:
                continue
            yield PairCandidates(
                position, *self._find_similar_spellings(word, name.letter_count, budget)
            )
            yield from self._find_abbreviation_matches(word, position)
            edits_max = 1 if len(word.sound) >= word_pairs.INEXACT_JOIN_LETTERS_MIN else 0
            slots, edits = self._joins.find_within_edit_distance(word.sound, edits_max)
            yield PairCandidates(position, slots, _joined_word_cost(edits))
        if name.length >= word_pairs.FULL_FIELD_LENGTH and len(name.words[-1].text) > 1:
            # The name fills its field, so its last word may have been cut short.
            slots = self._texts.find_by_prefix(name.words[-1].text)
            yield PairCandidates(len(name.words) - 1, slots, word_pairs.CUT_WORD_COST)
        for sound, positions in word_pairs.list_joinable_words(name):
            edits_max = 1 if len(sound) + 1 >= word_pairs.INEXACT_JOIN_LETTERS_MIN else 0
            slots, edits = self._sounds.find_within_edit_distance(sound, edits_max)
            costs = _joined_word_cost(edits)
            yield from (PairCandidates(position, slots, costs) for position in positions)

    def _find_similar_spellings(
        self, word: Word, letter_count: int, budget: float
    ) -> tuple[Indexes, Costs]:
        """Return the slots of the words that are spelled or sound alike, and their costs."""
        length = len(word.text)
        # The longer word sets the price, and a word with n edits has at most n letters more.
        edits_max = sum(
            edits * word_pairs.compute_edit_cost(length + edits, letter_count) <= budget
            for edits in range(1, length // 2 + 1)
        )
        text_slots, text_edits = self._texts.find_within_edit_distance(word.text, edits_max)
        sound_slots, distances = self._sounds.find_within_edit_distance(
            word.sound, word_pairs.max_phonetic_distance(word)
        )
        consonant_slots = self._consonants.find_equal(word_pairs.strip_vowels(word.sound))
        slots = np.concatenate((text_slots, sound_slots, consonant_slots))
        vowel_edits = np.full(len(consonant_slots), word_pairs.TWO_VOWELS_EDITS)
        edits = np.concatenate((text_edits, _SOUND_EDITS[distances], vowel_edits))
        lengths = self._lengths[slots]
        costs = edits * (
            word_pairs.COST_PER_EDIT
            + word_pairs.PER_SHARE_OF_NAME / letter_count
            + word_pairs.PER_SHARE_OF_WORD / np.maximum(lengths, length)
        )
        is_possible = (costs <= budget) & (2 * edits <= np.minimum(lengths, length))
        return slots[is_possible], costs[is_possible]

    def _find_abbreviation_matches(self, word: Word, position: int) -> Iterator[PairCandidates]:
        """Yield the words that this one abbreviates, and those that abbreviate it."""
        texts, text = self._texts, word.text
        initials = texts.find_by_prefix(text) if len(text) == 1 else texts.find_equal(text[0])
        if text[0].isalpha():
            yield PairCandidates(position, initials, word_pairs.INITIAL_COST, is_initial=True)
        for slots in (self._full_forms.find_equal(text), *map(texts.find_equal, word.full_forms)):
            yield PairCandidates(position, slots, word_pairs.ABBREVIATION_COST)


def _joined_word_cost(edits: Indexes) -> Costs:
    """Return one word's share of the cost of joining words with this many edits."""
    return (
        word_pairs.SPACING_COST + word_pairs.COST_PER_EDIT * edits
    ) / word_pairs.JOINED_WORDS_MAX
