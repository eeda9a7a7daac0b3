"""Pairs the words of two names, and prices the difference within each pair.

`word_index` finds these pairs for a whole list, so a new way for two words to match must be added
there too.
"""

import re
from collections.abc import Iterator
from typing import Final, NamedTuple

from rapidfuzz.distance import OSA

from tallystick.services.fraud.screening.normalization import Name, Word
from tallystick.services.fraud.screening.vocabulary import PARTICLES

COST_PER_EDIT: Final = 3.0
PER_SHARE_OF_WORD: Final = 15.0
PER_SHARE_OF_NAME: Final = 35.0
"""A spelling difference costs points per edit, and for the share of the word and of the name that
it changes. One wrong letter therefore matters more in a short name.
"""
SOUND_EDITS: Final = (0.5, 1.25, 2.25)
"""What counts as the edits between words whose sounds differ by no, one and two letters."""
TWO_VOWELS_EDITS: Final = 1.5
LONG_SOUND_LETTERS_MIN: Final = 7
UNRELATED_WORD_COST: Final = 35.0
"""Cost of two unrelated words in the place of each other. Any other pair costs less."""
DISTANT_WORD_EDITS: Final = 3
DISTANT_WORD_COST: Final = 5.0
"""Further cost if unrelated words differ by more than that many edits."""
INITIAL_COST: Final = 9.0
ABBREVIATION_COST: Final = 2.0
SPACING_COST: Final = 2.0
PARTICLE_COST: Final = 2.0
UMLAUT_COST: Final = 1.0
CUT_WORD_COST: Final = 4.0
FULL_FIELD_LENGTH: Final = 26
"""A name with at least this many characters may have filled its field and lost its end."""
JOINED_WORDS_MAX: Final = 3
INEXACT_JOIN_LETTERS_MIN: Final = 7
"""Joined words may differ from a word of at least this length by one letter."""

_VOWELS: Final = re.compile("[aeiou]")
_EXPANDED_UMLAUT: Final = re.compile("(?<=[aou])e")
_IDEOGRAPH: Final = re.compile("[\u3400-\u9fff]")


class WordPair(NamedTuple):
    """Words that correspond, by their positions. One side has several if the other joins them."""

    points: float
    kind: str
    screened: tuple[int, ...]
    listed: tuple[int, ...]


def list_pairings(screened: Name, listed: Name) -> Iterator[list[WordPair]]:
    """Yield the words paired one to one, and again with joined words if there are any.

    Each pairing leaves only particles unpaired in at least one of the names.
    """
    letter_count = min(screened.letter_count, listed.letter_count)
    cut_position = len(screened.words) - 1 if screened.length >= FULL_FIELD_LENGTH else -1
    pairs = []
    for i, word in enumerate(screened.words):
        is_cut = i == cut_position
        for j, listed_word in enumerate(listed.words):
            if (word.text in PARTICLES) == (listed_word.text in PARTICLES):
                points, kind = _compare_words(word, listed_word, letter_count, is_cut=is_cut)
                pairs.append(WordPair(points, kind, (i,), (j,)))
    pairs.sort()
    yield _select_disjoint(pairs)
    joins = [
        WordPair(points, "spacing", positions, (position,))
        for points, positions, position in _find_joined_words(screened, listed, letter_count)
    ]
    joins += [
        WordPair(points, "spacing", (position,), positions)
        for points, positions, position in _find_joined_words(listed, screened, letter_count)
    ]
    if joins:
        joins.sort(key=lambda join: (join.points, -len(join.screened + join.listed)))
        yield _select_disjoint(joins + pairs)


def list_joinable_words(name: Name) -> Iterator[tuple[str, tuple[int, ...]]]:
    """Yield the sound and the positions of each group of words that may be written as one word."""
    sounds = [word.sound for word in name.words]
    last = len(name.words) - 1
    for start in range(last):
        for end in range(start + 2, min(start + JOINED_WORDS_MAX, last + 1) + 1):
            yield "".join(sounds[start:end]), tuple(range(start, end))
    if last > 0:
        yield sounds[last] + sounds[0], (last, 0)
    if 0 < name.family_words < last:
        yield sounds[name.family_words] + sounds[0], (name.family_words, 0)


def compute_edit_cost(word_length: int, letter_count: int) -> float:
    """Return the cost of one edit in a word and a name of these lengths."""
    return COST_PER_EDIT + PER_SHARE_OF_WORD / word_length + PER_SHARE_OF_NAME / letter_count


def max_phonetic_distance(word: Word) -> int:
    """Return in how many letters the sound of another romanization of this word may differ."""
    return 2 if len(word.sound) >= LONG_SOUND_LETTERS_MIN else 1


def strip_vowels(sound: str) -> str:
    """Return the consonants of a sound, or "" if there are too few to identify a word."""
    consonants = _VOWELS.sub("", sound)
    return consonants if len(consonants) > 1 else ""


def _select_disjoint(pairs: list[WordPair]) -> list[WordPair]:
    """Take the pairs in order, skipping those with a word that is already paired."""
    selected = []
    screened = set[int]()
    listed = set[int]()
    for pair in pairs:
        if screened.isdisjoint(pair.screened) and listed.isdisjoint(pair.listed):
            selected.append(pair)
            screened.update(pair.screened)
            listed.update(pair.listed)
    return selected


def _find_joined_words(
    name: Name, other_name: Name, letter_count: int
) -> Iterator[tuple[float, tuple[int, ...], int]]:
    """Yield the cost and the positions of words that the other name writes as one word."""
    targets = [
        (position, word.sound)
        for position, word in enumerate(other_name.words)
        if word not in name.words and word.text not in PARTICLES
    ]
    if not targets:
        return
    for sound, positions in list_joinable_words(name):
        for position, target in targets:
            edits = OSA.distance(sound, target, score_cutoff=1)
            if not edits:
                yield SPACING_COST, positions, position
            elif (
                edits == 1
                and len(target) >= INEXACT_JOIN_LETTERS_MIN
                and all(len(name.words[part].sound) > 1 for part in positions)
            ):
                cost = SPACING_COST + compute_edit_cost(len(target), letter_count)
                yield cost, positions, position


def _compare_words(
    word: Word, listed_word: Word, letter_count: int, *, is_cut: bool
) -> tuple[float, str]:
    """Return the cost and the kind of the difference between a screened and a listed word."""
    text, listed_text = word.text, listed_word.text
    if text == listed_text:
        return 0.0, ""
    if text in PARTICLES:
        return PARTICLE_COST, "particle"
    if text[0] == listed_text[0]:
        if listed_text in word.full_forms or text in listed_word.full_forms:
            return ABBREVIATION_COST, "abbreviation"
        if (len(text) == 1 or len(listed_text) == 1) and text[0].isalpha():
            return INITIAL_COST, "initial"
        if is_cut and len(text) > 1 and listed_text.startswith(text):
            return CUT_WORD_COST, "cut short"
    if word.sound == listed_word.sound and _fold_umlauts(text) == _fold_umlauts(listed_text):
        return UMLAUT_COST, "umlaut"
    edits = _count_edits(word, listed_word)
    lengths = (len(text), len(listed_text))
    points = edits * compute_edit_cost(max(lengths), letter_count)
    if 2 * edits > min(lengths) or points >= UNRELATED_WORD_COST:
        distance_penalty = DISTANT_WORD_COST if edits > DISTANT_WORD_EDITS else 0
        return UNRELATED_WORD_COST + distance_penalty, "other word"
    return points, "spelling"


def _fold_umlauts(text: str) -> str:
    return _EXPANDED_UMLAUT.sub("", text)


def _count_edits(word: Word, other: Word) -> float:
    """Return the edit distance, discounted for differences that romanization explains."""
    text_distance = OSA.distance(word.text, other.text)
    if not word.text.isascii() and _IDEOGRAPH.match(word.text):
        return 1.5 * text_distance  # an ideograph is a whole syllable
    sound_distance = OSA.distance(word.sound, other.sound)
    consonants = strip_vowels(word.sound) if sound_distance == 2 else ""
    if consonants and consonants == strip_vowels(other.sound):
        return min(text_distance, TWO_VOWELS_EDITS)
    if sound_distance <= max_phonetic_distance(word):
        return min(text_distance, SOUND_EDITS[sound_distance])
    return text_distance
