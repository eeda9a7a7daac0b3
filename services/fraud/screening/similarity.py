"""Scores how similar two names are, and explains the score.

The words of both names are paired in any order. The score starts at 100, and each difference
deducts points, so the list of differences is a complete explanation. rapidfuzz measures the edit
distances.
"""

import re
from collections.abc import Sequence
from typing import Final, NamedTuple

from rapidfuzz.distance import OSA

from tallystick.services.fraud.screening.normalization import Name, phonetic_key
from tallystick.services.fraud.screening.vocabulary import BUSINESS_WORDS, PARTICLES

DEFAULT_THRESHOLD: Final = 80
"""The score at or above which a name is a hit."""

COST_PER_EDIT: Final = 3.0
PER_SHARE_OF_WORD: Final = 15.0
PER_SHARE_OF_NAME: Final = 35.0
"""A spelling difference costs points per edit, and for the share of the word and of the name that
it changes. One wrong letter therefore matters more in a short name.
"""
UNRELATED_WORD_COST: Final = 35.0
"""Cost of two unrelated words in the place of each other, and the most that one pair costs."""
INITIAL_COST: Final = 9.0
SPACING_COST: Final = 2.0
MINOR_WORD_COST: Final = 2.0
"""Cost of a particle, an initial or a repeated word that only one name has."""
BUSINESS_WORD_COST: Final = 6.0
EXTRA_WORD_COST: Final = 8.0
"""Cost of any other word that only one name has, such as a middle name."""
WEAK_OVERLAP_COST: Final = 24.0
"""Cost of the first such word if the names share only one distinctive word."""
SURROUNDING_MAX: Final = 16.0
"""The most that words around a complete listed name cost, so that padding does not hide it."""

_VOWELS: Final = re.compile("[aeiou]")
_IDEOGRAPH: Final = re.compile("[\u3400-\u9fff]")
_JOINED_WORDS_MAX: Final = 3


class Difference(NamedTuple):
    """One difference between two names. A word that only one name has leaves the other empty."""

    kind: str
    screened: str
    listed: str
    points: float

    def __str__(self) -> str:
        words = " / ".join(f'"{word}"' for word in (self.screened, self.listed) if word)
        return f"{self.kind}{': ' if words else ''}{words} (-{self.points:.0f})"


class Similarity(NamedTuple):
    """A score from 0 to 100, and the differences that account for the missing points."""

    score: int
    differences: tuple[Difference, ...]


class _Word(NamedTuple):
    text: str
    sound: str


def compare_names(screened: Name, listed: Name) -> Similarity:
    """Score a screened name against a listed one."""
    if not screened.words or not listed.words:
        return Similarity(0, ())
    screened_words, listed_words = _to_words(screened), _to_words(listed)
    letter_count = min(sum(map(len, screened.words)), sum(map(len, listed.words)))
    alternatives = [_find_differences(screened_words, listed_words, letter_count)]
    split = _split_compound_words(screened_words, listed_words)
    joined = (
        _join_adjacent_words(split, listed_words, screened.ignored),
        _join_adjacent_words(listed_words, split, listed.ignored),
    )
    if joined != (screened_words, listed_words):
        spacing = Difference(
            "spacing", " ".join(screened.words), " ".join(listed.words), SPACING_COST
        )
        alternatives.append([spacing, *_find_differences(*joined, letter_count)])
    if len(screened_words) != len(listed_words):
        alternatives.append([_compare_without_spaces(screened, listed, letter_count)])
    best = min(alternatives, key=_sum_points)
    return Similarity(max(0, round(100 - _sum_points(best))), tuple(best))


def _to_words(name: Name) -> list[_Word]:
    return list(map(_Word, name.words, name.sounds))


def _sum_points(differences: Sequence[Difference]) -> float:
    return sum(difference.points for difference in differences)


def _compare_without_spaces(screened: Name, listed: Name, letter_count: int) -> Difference:
    """Compare two names as one word each, for spaces in arbitrary places."""
    edits = _weighted_edit_distance(
        *(_Word("".join(name.words), "".join(name.sounds)) for name in (screened, listed))
    )
    points = SPACING_COST + edits * (
        2 * COST_PER_EDIT + (PER_SHARE_OF_WORD + PER_SHARE_OF_NAME) / letter_count
    )
    kind = "spacing and spelling" if edits else "spacing"
    return Difference(kind, " ".join(screened.words), " ".join(listed.words), points)


def _split_compound_words(words: list[_Word], others: list[_Word]) -> list[_Word]:
    """Split each word that consists of two words of the other name, in any order."""
    by_text, result = {other.text: other for other in others}, []
    for word in words:
        parts = [word]
        for first in () if word.text in by_text else others:
            if word.text.startswith(first.text) and word.text[len(first.text) :] in by_text:
                parts = [first, by_text[word.text[len(first.text) :]]]
        result += parts
    return result


def _join_adjacent_words(
    words: list[_Word], others: list[_Word], ignored: tuple[str, ...]
) -> list[_Word]:
    """Join neighbouring words, or a word and its legal form, that the other name writes as one."""
    targets = [other.sound for other in others if other not in words]
    result, index, longest = [], 0, max(map(len, targets), default=0)
    while index < len(words):
        word, count = words[index], 1
        (text, sound), slack = word, len(word.sound) > 1
        for length, part in enumerate(words[index + 1 : index + _JOINED_WORDS_MAX], 2):
            text, sound, slack = text + part.text, sound + part.sound, slack and len(part.sound) > 1
            if len(sound) > longest + 1:
                break
            if any(OSA.distance(sound, target) <= slack for target in targets):
                word, count = _Word(text, sound), length
        result.append(word)
        index += count
    for form in ignored:
        if (sound := phonetic_key(result[-1].text + form)) in targets:
            result[-1] = _Word(result[-1].text + form, sound)
    return result


def _find_differences(
    screened_words: list[_Word], listed_words: list[_Word], letter_count: int
) -> list[Difference]:
    """Pair the words of two names, most similar first, and return what differs."""
    pairs = sorted(
        (_score_word_pair(word, other, letter_count), -len(word.text), i, j)
        for i, word in enumerate(screened_words)
        for j, other in enumerate(listed_words)
    )
    left, right = dict(enumerate(screened_words)), dict(enumerate(listed_words))
    differences, shared_count = [], 0
    for points, _, i, j in pairs:
        if i not in left or j not in right:
            continue
        word, other = left[i].text, right[j].text
        if points >= UNRELATED_WORD_COST and (word in PARTICLES or other in PARTICLES):
            continue
        del left[i], right[j]
        is_initial = _is_initial(word, other)
        shared_count += points < UNRELATED_WORD_COST and not is_initial and _is_distinctive(other)
        if points:
            kind = (
                "other word"
                if points >= UNRELATED_WORD_COST
                else "initial"
                if is_initial
                else "spelling"
            )
            differences.append(Difference(kind, word, other, points))
    if not shared_count and (differences or left or right):
        differences.append(Difference("no distinctive word in common", "", "", WEAK_OVERLAP_COST))
    missing = _score_unpaired_words(list(right.values()), listed_words, shared_count)
    added = _score_unpaired_words(list(left.values()), screened_words, shared_count)
    total = sum(points for _, points in added)
    scale = SURROUNDING_MAX / total if shared_count > 1 and total > SURROUNDING_MAX else 1.0
    differences += [
        Difference("only in the listed name", "", word, points) for word, points in missing
    ]
    differences += [
        Difference("not in the listed name", word, "", scale * cost) for word, cost in added
    ]
    return differences


def _score_unpaired_words(
    unpaired: list[_Word], name: list[_Word], shared_count: int
) -> list[tuple[str, float]]:
    """Return the cost of each word that the other name lacks."""
    costs, is_alone = [], shared_count == 1
    for word in unpaired:
        is_repeated = name.count(word) > unpaired.count(word)
        if word.text in BUSINESS_WORDS:
            points = BUSINESS_WORD_COST
        elif is_repeated or not _is_distinctive(word.text):
            points = MINOR_WORD_COST
        else:
            points, is_alone = WEAK_OVERLAP_COST if is_alone else EXTRA_WORD_COST, False
        costs.append((word.text, points))
    return costs


def _is_distinctive(word: str) -> bool:
    is_letter = len(word) == 1 and word.isascii() and word.isalpha()
    return not is_letter and word not in PARTICLES and word not in BUSINESS_WORDS


def _is_initial(word: str, other: str) -> bool:
    return word[0] == other[0] and (len(word) == 1) != (len(other) == 1) and word[0].isalpha()


def _score_word_pair(word: _Word, other: _Word, letter_count: int) -> float:
    if word.text == other.text:
        return 0.0
    if _is_initial(word.text, other.text):
        return INITIAL_COST
    if word.text in PARTICLES and other.text in PARTICLES:
        return MINOR_WORD_COST
    edits, length = _weighted_edit_distance(word, other), max(len(word.text), len(other.text))
    if 2 * edits > length:
        return UNRELATED_WORD_COST
    per_edit = COST_PER_EDIT + PER_SHARE_OF_WORD / length + PER_SHARE_OF_NAME / letter_count
    return min(UNRELATED_WORD_COST, edits * per_edit)


def _weighted_edit_distance(word: _Word, other: _Word) -> float:
    """Return the edit distance, discounted for differences that romanization explains."""
    text_distance = OSA.distance(word.text, other.text)
    if not text_distance:
        return 0.0
    if not word.text.isascii() and _IDEOGRAPH.match(word.text):
        return 1.5 * text_distance  # an ideograph is a whole syllable
    sound_distance: float = OSA.distance(word.sound, other.sound)
    if sound_distance == 2:
        consonants = _VOWELS.sub("", word.sound)
        if len(consonants) > 1 and consonants == _VOWELS.sub("", other.sound):
            sound_distance = 1.25
    return min(text_distance, sound_distance + (0.5 if sound_distance < 1 else 0.25))
