"""Finds the words that an abbreviation may stand for.

Payment systems shorten words in many ways, so a table of abbreviations would never be complete. Two
rules cover most of them: an abbreviation is the beginning of a common word (`dev`), or a beginning
followed by some of the word's later consonants (`intl`, `mgmt`).
"""

import re
from itertools import groupby
from typing import Final

from tallystick.services.fraud.screening.vocabulary import ABBREVIATED_WORDS, ABBREVIATIONS

BEGINNING_LETTERS_MIN: Final = 3
OMITTED_LETTERS_MIN: Final = 2
"""A word with only one letter less is a misspelling."""

_VOWEL: Final = re.compile("[aeiou]")
_WORDS_BY_INITIAL: Final = {
    initial: tuple((word, frozenset(word)) for word in words)
    for initial, words in groupby(sorted(ABBREVIATED_WORDS), key=lambda word: word[0])
}


def find_full_forms(word: str) -> tuple[str, ...]:
    """Return the words that a normalized word may abbreviate."""
    if word in ABBREVIATIONS:
        return tuple(ABBREVIATIONS[word].split(","))
    letters = set(word)
    return tuple(
        full_form
        for full_form, full_letters in _WORDS_BY_INITIAL.get(word[0], ())
        if letters <= full_letters
        and len(word) + OMITTED_LETTERS_MIN <= len(full_form)
        and _is_abbreviation(word, full_form)
    )


def _is_abbreviation(word: str, full_form: str) -> bool:
    remaining_letters = iter(full_form)
    if not all(letter in remaining_letters for letter in word):
        return False
    # After the beginning that both words share, only consonants may follow.
    pairs = zip(word, full_form, strict=False)
    beginning = next((i for i, (letter, other) in enumerate(pairs) if letter != other), len(word))
    if _VOWEL.search(word, beginning):
        return False
    return len(word) >= BEGINNING_LETTERS_MIN or word == full_form[0] + full_form[-1]
