"""Finds the list entries that match a name or an identifier.

Scoring every listed name with `similarity.compare_names` would be too slow. `StringSearch` first
finds the similar listed words and names, and only the most promising names are scored.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

import numpy as np

from tallystick.services.fraud.screening.entries import BIC8, ListEntry
from tallystick.services.fraud.screening.normalization import Name, normalize_name
from tallystick.services.fraud.screening.similarity import Difference, compare_names
from tallystick.services.fraud.screening.string_search import StringSearch
from tallystick.services.fraud.screening.vocabulary import BUSINESS_WORDS, PARTICLES

WEAK_ALIAS_PENALTY: Final = 15
"""Points deducted for a weak alias, so that only an almost exact match is a hit. Weak aliases of
one word are not screened."""
CANDIDATE_BATCH_SIZE: Final = 24
"""Number of candidates that are scored at a time. Scoring stops after a batch without a hit."""
CANDIDATES_MAX: Final = 20 * CANDIDATE_BATCH_SIZE
WORD_SIMILARITY_MIN: Final = 0.6
NAME_SIMILARITY_MIN: Final = 0.75
COVERAGE_MIN: Final = 0.6
"""Share of the shorter name's letters that must have a similar word in the other name."""
_BIC11: Final = 11


class Match(NamedTuple):
    """A list entry that matches, with its best-matching name."""

    list_name: str
    entry: ListEntry
    listed_name: str
    score: int
    reasons: tuple[str, ...]


class _ListedName(NamedTuple):
    list_name: str
    entry: ListEntry
    text: str
    name: Name
    is_weak: bool


class NameIndex:
    """An immutable index of sanctions lists. It is safe to use from several threads."""

    def __init__(self, lists: Mapping[str, Iterable[ListEntry]]) -> None:
        self._listed: list[_ListedName] = []
        self._identifiers: dict[str, list[tuple[str, ListEntry]]] = defaultdict(list)
        for list_name, entries in lists.items():
            for entry in entries:
                self._add_entry(list_name, entry)
        postings: dict[str, list[int]] = defaultdict(list)
        lengths = []
        for index, listed in enumerate(self._listed):
            keys = _index_keys(listed.name)
            lengths.append(sum(map(len, keys)))
            for key in keys:
                postings[key].append(index)
        self._words = StringSearch(list(postings))
        self._postings = [np.array(indexes, np.int32) for indexes in postings.values()]
        self._posting_counts = np.array([len(posting) for posting in self._postings], np.int32)
        self._lengths = np.array(lengths, np.float32)
        self._unspaced = StringSearch(["".join(listed.name.sounds) for listed in self._listed])

    def __len__(self) -> int:
        """The number of indexed names."""
        return len(self._listed)

    def search(self, text: str, threshold: int) -> list[Match]:
        """Return the entries with a name that scores at least `threshold`, best first."""
        name = normalize_name(text)
        if not name.words or not self._listed:
            return []
        best: dict[tuple[str, str], Match] = {}
        candidates = self._find_candidates(name)
        for start in range(0, len(candidates), CANDIDATE_BATCH_SIZE):
            batch = (
                self._listed[index] for index in candidates[start : start + CANDIDATE_BATCH_SIZE]
            )
            matches = [hit for listed in batch if (hit := _match_name(name, listed, threshold))]
            if not matches:
                break
            for match in matches:
                key = match.list_name, match.entry.id
                if key not in best or match.score > best[key].score:
                    best[key] = match
        return sorted(
            best.values(), key=lambda result: (-result.score, result.list_name, result.entry.id)
        )

    def lookup_identifier(self, identifier: str) -> list[Match]:
        """Return the entries that have this BIC, LEI or IBAN. A BIC's branch code is ignored."""
        key = identifier[:BIC8] if len(identifier) == _BIC11 else identifier
        return [
            Match(list_name, entry, entry.name, 100, (f"listed identifier: {key}",))
            for list_name, entry in self._identifiers.get(key, ())
        ]

    def _add_entry(self, list_name: str, entry: ListEntry) -> None:
        seen = set()
        for is_weak, texts in ((False, (entry.name, *entry.aliases)), (True, entry.weak_aliases)):
            for text in texts:
                name = normalize_name(text)
                if len(name.words) > is_weak and name.words not in seen:
                    seen.add(name.words)
                    self._listed.append(_ListedName(list_name, entry, text, name, is_weak))
        for identifier in entry.identifiers:
            self._identifiers[identifier].append((list_name, entry))

    def _find_candidates(self, name: Name) -> list[int]:
        """Return the numbers of the listed names that may match, most promising first."""
        keys = _index_keys(name)
        covered = np.zeros(len(self._listed), np.float32)
        for key in keys:
            similar, scores = self._words.find_similar(key, WORD_SIMILARITY_MIN)
            if len(similar):
                names = np.concatenate(
                    [self._postings[word_index] for word_index in similar.tolist()]
                )
                best = np.zeros_like(covered)
                np.maximum.at(best, names, np.repeat(scores, self._posting_counts[similar]))
                covered += best * len(key)
        letters = sum(map(len, keys))
        shorter_coverage = np.minimum(covered / np.minimum(self._lengths, letters), 1)
        longer_coverage = np.minimum(covered / np.maximum(self._lengths, letters), 1)
        estimates = np.where(
            shorter_coverage >= COVERAGE_MIN, 0.7 * shorter_coverage + 0.3 * longer_coverage, 0
        )
        similar, scores = self._unspaced.find_similar("".join(name.sounds), NAME_SIMILARITY_MIN)
        estimates[similar] = np.maximum(estimates[similar], scores)
        candidates = np.flatnonzero(estimates)
        ranked = candidates[np.argsort(-estimates[candidates], kind="stable")]
        return list(map(int, ranked[:CANDIDATES_MAX]))


def _index_keys(name: Name) -> list[str]:
    """Return the sounds of the words by which a name is found, without its common words."""
    distinctive = [
        sound
        for word, sound in zip(name.words, name.sounds, strict=True)
        if len(word) > 1 and word not in PARTICLES and word not in BUSINESS_WORDS
    ]
    return list(dict.fromkeys(distinctive or name.sounds))


def _match_name(name: Name, listed: _ListedName, threshold: int) -> Match | None:
    score, differences = compare_names(name, listed.name)
    if listed.is_weak:
        score -= WEAK_ALIAS_PENALTY
        differences += (Difference("weak alias", "", listed.text, WEAK_ALIAS_PENALTY),)
    if score < threshold:
        return None
    reasons = tuple(map(str, differences)) or (
        "same words, ignoring order, case, accents, titles and legal forms",
    )
    return Match(listed.list_name, listed.entry, listed.text, score, reasons)
