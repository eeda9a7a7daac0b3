"""Scores how similar two names are, and explains the score.

The words of both names are paired in any order. The score starts at 100, and each difference
deducts points, so the list of differences is a complete explanation. rapidfuzz measures the edit
distances.
"""

import re
from collections.abc import Sequence
from typing import Final, NamedTuple

from rapidfuzz.distance import OSA

from tallystick.services.fraud.screening.normalization import Name, sound_of
from tallystick.services.fraud.screening.vocabulary import BUSINESS_WORDS, PARTICLES

DEFAULT_THRESHOLD: Final = 80
"""The score at or above which a name is a hit."""

PER_EDIT: Final = 3.0
PER_SHARE_OF_WORD: Final = 15.0
PER_SHARE_OF_NAME: Final = 35.0
"""A spelling difference costs points per edit, and for the share of the word and of the name that
it changes. One wrong letter therefore matters more in a short name.
"""
OTHER_WORD: Final = 35.0
"""Cost of two unrelated words in the place of each other, and the most that one pair costs."""
INITIAL: Final = 9.0
SPACING: Final = 2.0
MINOR_WORD: Final = 2.0
"""Cost of a particle, an initial or a repeated word that only one name has."""
BUSINESS_WORD: Final = 6.0
EXTRA_WORD: Final = 8.0
"""Cost of any other word that only one name has, such as a middle name."""
EXTRA_BESIDE_ONE: Final = 24.0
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
        words = " / ".join(f'"{each}"' for each in (self.screened, self.listed) if each)
        return f"{self.kind}{': ' if words else ''}{words} (-{self.points:.0f})"


class Similarity(NamedTuple):
    """A score from 0 to 100, and the differences that account for the missing points."""

    score: int
    differences: tuple[Difference, ...]


class _Word(NamedTuple):
    text: str
    sound: str


def compare(screened: Name, listed: Name) -> Similarity:
    """Score a screened name against a listed one."""
    if not screened.words or not listed.words:
        return Similarity(0, ())
    ours, theirs = _words(screened), _words(listed)
    letters = min(sum(map(len, screened.words)), sum(map(len, listed.words)))
    readings = [_differences(ours, theirs, letters)]
    split = _split(ours, theirs)
    joined = _joined(split, theirs, screened.ignored), _joined(theirs, split, listed.ignored)
    if joined != (ours, theirs):
        spacing = Difference("spacing", " ".join(screened.words), " ".join(listed.words), SPACING)
        readings.append([spacing, *_differences(*joined, letters)])
    if len(ours) != len(theirs):
        readings.append([_without_spaces(screened, listed, letters)])
    best = min(readings, key=_points)
    return Similarity(max(0, round(100 - _points(best))), tuple(best))


def _words(name: Name) -> list[_Word]:
    return list(map(_Word, name.words, name.sounds))


def _points(differences: Sequence[Difference]) -> float:
    return sum(each.points for each in differences)


def _without_spaces(screened: Name, listed: Name, letters: int) -> Difference:
    """Compare two names as one word each, for spaces in arbitrary places."""
    edits = _edits(*(_Word("".join(it.words), "".join(it.sounds)) for it in (screened, listed)))
    points = SPACING + edits * (2 * PER_EDIT + (PER_SHARE_OF_WORD + PER_SHARE_OF_NAME) / letters)
    kind = "spacing and spelling" if edits else "spacing"
    return Difference(kind, " ".join(screened.words), " ".join(listed.words), points)


def _split(words: list[_Word], others: list[_Word]) -> list[_Word]:
    """Split each word that consists of two words of the other name, in any order."""
    by_text, found = {each.text: each for each in others}, []
    for word in words:
        parts = [word]
        for first in () if word.text in by_text else others:
            if word.text.startswith(first.text) and word.text[len(first.text) :] in by_text:
                parts = [first, by_text[word.text[len(first.text) :]]]
        found += parts
    return found


def _joined(words: list[_Word], others: list[_Word], ignored: tuple[str, ...]) -> list[_Word]:
    """Join neighbouring words, or a word and its legal form, that the other name writes as one."""
    targets = [each.sound for each in others if each not in words]
    found, at, longest = [], 0, max(map(len, targets), default=0)
    while at < len(words):
        word, count = words[at], 1
        (text, sound), slack = word, len(word.sound) > 1
        for length, part in enumerate(words[at + 1 : at + _JOINED_WORDS_MAX], 2):
            text, sound, slack = text + part.text, sound + part.sound, slack and len(part.sound) > 1
            if len(sound) > longest + 1:
                break
            if any(OSA.distance(sound, each) <= slack for each in targets):
                word, count = _Word(text, sound), length
        found.append(word)
        at += count
    for form in ignored:
        if (sound := sound_of(found[-1].text + form)) in targets:
            found[-1] = _Word(found[-1].text + form, sound)
    return found


def _differences(ours: list[_Word], theirs: list[_Word], letters: int) -> list[Difference]:
    """Pair the words of two names, most similar first, and return what differs."""
    pairs = sorted(
        (_pair_points(one, other, letters), -len(one.text), i, j)
        for i, one in enumerate(ours)
        for j, other in enumerate(theirs)
    )
    left, right = dict(enumerate(ours)), dict(enumerate(theirs))
    found, shared = [], 0
    for points, _, i, j in pairs:
        if i not in left or j not in right:
            continue
        one, other = left[i].text, right[j].text
        if points >= OTHER_WORD and (one in PARTICLES or other in PARTICLES):
            continue
        del left[i], right[j]
        is_initial = _is_initial(one, other)
        shared += points < OTHER_WORD and not is_initial and _is_distinctive(other)
        if points:
            kind = "other word" if points >= OTHER_WORD else "initial" if is_initial else "spelling"
            found.append(Difference(kind, one, other, points))
    if not shared and (found or left or right):
        found.append(Difference("no distinctive word in common", "", "", EXTRA_BESIDE_ONE))
    missing = _extra(list(right.values()), theirs, shared)
    added = _extra(list(left.values()), ours, shared)
    total = sum(points for _, points in added)
    scale = SURROUNDING_MAX / total if shared > 1 and total > SURROUNDING_MAX else 1.0
    found += [Difference("only in the listed name", "", word, points) for word, points in missing]
    found += [Difference("not in the listed name", word, "", scale * cost) for word, cost in added]
    return found


def _extra(unpaired: list[_Word], name: list[_Word], shared: int) -> list[tuple[str, float]]:
    """Return the cost of each word that the other name lacks."""
    found, is_alone = [], shared == 1
    for word in unpaired:
        is_repeated = name.count(word) > unpaired.count(word)
        if word.text in BUSINESS_WORDS:
            points = BUSINESS_WORD
        elif is_repeated or not _is_distinctive(word.text):
            points = MINOR_WORD
        else:
            points, is_alone = EXTRA_BESIDE_ONE if is_alone else EXTRA_WORD, False
        found.append((word.text, points))
    return found


def _is_distinctive(word: str) -> bool:
    is_letter = len(word) == 1 and word.isascii() and word.isalpha()
    return not is_letter and word not in PARTICLES and word not in BUSINESS_WORDS


def _is_initial(one: str, other: str) -> bool:
    return one[0] == other[0] and (len(one) == 1) != (len(other) == 1) and one[0].isalpha()


def _pair_points(one: _Word, other: _Word, letters: int) -> float:
    if one.text == other.text:
        return 0.0
    if _is_initial(one.text, other.text):
        return INITIAL
    if one.text in PARTICLES and other.text in PARTICLES:
        return MINOR_WORD
    edits, length = _edits(one, other), max(len(one.text), len(other.text))
    if 2 * edits > length:
        return OTHER_WORD
    per_edit = PER_EDIT + PER_SHARE_OF_WORD / length + PER_SHARE_OF_NAME / letters
    return min(OTHER_WORD, edits * per_edit)


def _edits(one: _Word, other: _Word) -> float:
    """Return the edit distance, discounted for differences that romanization explains."""
    written = OSA.distance(one.text, other.text)
    if not written:
        return 0.0
    if not one.text.isascii() and _IDEOGRAPH.match(one.text):
        return 1.5 * written  # an ideograph is a whole syllable
    spoken: float = OSA.distance(one.sound, other.sound)
    if spoken == 2:
        consonants = _VOWELS.sub("", one.sound)
        if len(consonants) > 1 and consonants == _VOWELS.sub("", other.sound):
            spoken = 1.25
    return min(written, spoken + (0.5 if spoken < 1 else 0.25))
