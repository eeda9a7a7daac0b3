"""Finds the phrases of a free text, such as remittance information, that may be listed names.

Searching the lists for every run of words would take too long, and would match parts of ordinary
sentences. A phrase is therefore a run of words that all occur in one listed name and cover nearly
all of it. Each phrase is then screened like a party's name. Words are compared by their phonetic
keys, so romanization variants are found, but typing errors are not.
"""

import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from itertools import combinations, pairwise
from typing import Final

from tallystick.services.fraud.screening.entries import BIC8, ListEntry
from tallystick.services.fraud.screening.name_index import is_nickname
from tallystick.services.fraud.screening.normalization import (
    CHARACTERS_MAX,
    Word,
    list_written_words,
    normalize_name,
    phonetic_key,
)
from tallystick.services.fraud.screening.vocabulary import LEGAL_FORMS, NUMBERS, PARTICLES, TITLES

PHRASE_WORDS_MAX: Final = 20
SINGLE_WORD_LETTERS_MIN: Final = 5
"""A name of one word is found alone only if it is an organization's, is spelled exactly, and has
this many letters. Shorter acronyms, and the names of people and vessels, are too often ordinary
words, so they need a qualifier (`_list_spellings`)."""
_QUALIFIERS: Final = (LEGAL_FORMS | TITLES | {"al", "ibn"}) - {"ab", "ao", "private", "limited"}
_VESSEL_PREFIXES: Final = "mv", "m v", "m t"
_INSIGNIFICANT_WORDS: Final = PARTICLES | LEGAL_FORMS | TITLES
_BIC11: Final = 11
_WORD: Final = re.compile(r"[^\W_]+(?:['’][^\W_]+)*")
_IDENTIFIER: Final = re.compile(r"[^\W_]{8,}")
_LINE_BREAK: Final = re.compile(r"\n|\b(?:c/o|care of|attn)\b([^,\n]*)", re.IGNORECASE)
_PLACE: Final = re.compile(
    r"\b(?:all[eé]e|ave?|avda|avenida|avenue|bd|boulevard|calle|camino|carrera|chemin|colonia|corso"
    r"|galeria|hotel|jalan|piazza|place|plaza|quai|rua|rue|saint|san|santa|ul|ulitsa|via|viale)"
    r"\b[ .-]+[^\W\d][^,\d\n]*"
    r"|\b(?:[^\W\d]+[ -]){1,3}(?:allee|ave|avenue|bldg|blvd|boulevard|building|center|centre"
    r"|district|drive|estate|hotel|house|lane|park|place|platz|plaza|rd|road|square|st|str"
    r"|stra(?:ss|ß)e|street|tower|way|weg)\b|,",
    re.IGNORECASE,
)
"""The name of a street, building or town, by its first or last word, or a comma."""
_TWO_WORDS: Final = re.compile(r"[^\W\d_]{2}[\W_]+[^\W_]|[^\W_][\W_]+[^\W\d_]{2}")


class PhraseFinder:
    """An immutable index of the words of listed names."""

    def __init__(self, entries: Iterable[ListEntry]) -> None:
        self._names_by_key: dict[str, set[int]] = defaultdict(set)
        self._required_counts: list[int] = []
        """For each name, how many of its words a phrase must have."""
        self._whole_names: set[str] = set()
        """The words of each name of a person or organization. Vessels are named after places."""
        self._single_words: set[str] = set()
        self._spellings: dict[frozenset[str], dict[str, str]] = {}
        """The names with one significant word, by its phonetic key and then by spelling."""
        self._identifiers: set[str] = set()
        for entry in entries:
            self._identifiers.update(entry.identifiers)
            for name in (entry.name, *entry.aliases):
                self._add_name(name, entry)

    def find_phrases(self, text: str, *others: "PhraseFinder") -> list[str]:
        """Return the longest phrases, and the listed identifiers, as the text spells them.

        The names of `others` count as if they were in this index.
        """
        finders = self, *others
        words = []
        keys_by_word = []
        for word in _WORD.finditer(text):
            if keys := _significant_phonetic_keys(word.group()):
                words.append(word)
                keys_by_word.append(keys)
        phrases = []
        covered_until = 0
        spellings: dict[str, str] = {}
        for start, word in enumerate(words):
            following_keys = keys_by_word[start : start + PHRASE_WORDS_MAX]
            end = start + max(finder._longest_phrase_length(following_keys) for finder in finders)
            if end > max(start, covered_until):
                phrases.append(text[word.start() : words[end - 1].end()])
                covered_until = end
            for finder in finders:
                if finder._is_listed_word(word.group().upper()):
                    phrases.append(word.group())
                elif following_keys[0] in finder._spellings:
                    spellings |= finder._spellings[following_keys[0]]
        if spellings:
            written = _spell(text)
            phrases += [name for spelling, name in spellings.items() if spelling in written]
        return list(dict.fromkeys(phrases))

    def find_whole_names(self, fields: str, *others: "PhraseFinder") -> list[str]:
        """Return the listed identifiers in NUL-separated fields, and the phrases that have every
        word of a longer name, spelled as listed. Addresses are full of partial and similar names,
        so a name of two words must also fill a line, follow "c/o", or be outside a place's name.
        """
        finders, phrases = (self, *others), []
        for word in _IDENTIFIER.findall(fields):
            identifier = (word[:BIC8] if len(word) == _BIC11 else word).upper()
            phrases += [word for finder in finders if identifier in finder._identifiers]
        for text in filter(_TWO_WORDS.search, fields.split("\0")):
            for phrase in self.find_phrases(text, *others):
                words = [word.text for word in _list_significant_words(phrase)]
                if len(set(words)) == 1 and " " in (spelling := _spell(phrase)).strip():
                    line_texts = filter(None, _LINE_BREAK.split(text))
                    phrases += [phrase] if spelling in map(_spell, line_texts) else []
                spans = combinations(range(len(words) + 1), 2)
                runs = {frozenset(words[start:end]) for start, end in spans}
                lines = map(_list_significant_words, filter(None, _LINE_BREAK.split(text)))
                parts = map(_list_significant_words, _PLACE.split(text))
                pairs = (list(pair) for part in parts for pair in pairwise(part))
                allowed = {frozenset(word.text for word in group) for group in (*lines, *pairs)}
                names = {_join_words(run) for run in runs if len(run) > 2 or run in allowed}
                phrases += [phrase for finder in finders if names & finder._whole_names]
        return list(dict.fromkeys(phrases))

    def _is_listed_word(self, word: str) -> bool:
        """Return whether a word is a whole name, or a BIC, LEI or IBAN on a list."""
        identifier = word[:BIC8] if len(word) == _BIC11 else word
        return word in self._single_words or (len(word) >= BIC8 and identifier in self._identifiers)

    def _add_name(self, name: str, entry: ListEntry) -> None:
        significant = _list_significant_words(name)
        if len(keys := {word.sound for word in significant}) > 1:
            if entry.kind not in ("vessel", "aircraft"):
                self._whole_names.add(_join_words({word.text for word in significant}))
            # A person's middle names are often left out.
            required = max(2, (len(keys) + 1) // 2) if entry.kind == "person" else len(keys)
            for key in keys:
                self._names_by_key[key].add(len(self._required_counts))
            self._required_counts.append(required)
        elif significant:
            normalized, word = normalize_name(name), significant[0].text
            is_long = len(normalized.words) == 1 and len(word) >= SINGLE_WORD_LETTERS_MIN
            is_distinctive = is_long and entry.kind == "organization"
            if is_distinctive and not is_nickname(entry, name, normalized):
                self._single_words.add(word.upper())
            for spelling in _list_spellings(name, word, entry):
                self._spellings.setdefault(frozenset(keys), {}).setdefault(_spell(spelling), name)

    def _longest_phrase_length(self, keys_by_word: Sequence[frozenset[str]]) -> int:
        """Return the length of the longest phrase that starts at the first word, or 0."""
        candidates: set[int] = set()
        seen_keys: set[str] = set()
        length = 0
        for word_count, keys in enumerate(keys_by_word, 1):
            if keys <= seen_keys:
                continue
            for key in keys:
                names_with_key = self._names_by_key.get(key, set())
                candidates = candidates & names_with_key if seen_keys else names_with_key
                seen_keys.add(key)
            if not candidates:
                break
            key_count = len(seen_keys)
            if key_count > 1 and any(
                self._required_counts[name] <= key_count for name in candidates
            ):
                length = word_count
        return length


def _list_spellings(name: str, word: str, entry: ListEntry) -> list[str]:
    """Return the phrases in which a name's only significant `word` is no ordinary word."""
    if entry.kind == "vessel":
        return [f"{prefix} {name}" for prefix in _VESSEL_PREFIXES]
    others = [other for other in list_written_words(name) if other != word]
    initials = [other for other in others if len(other) == 1]
    if len(word) < 3 or (len(initials) < 2 and _QUALIFIERS.isdisjoint(others)):
        return []
    family_name, _, given_name = name.partition(",")
    return [name, f"{given_name} {family_name}"] if entry.kind == "person" else [name]


def _join_words(words: Collection[str]) -> str:
    """Return a key for a set of words. It takes a fifth of a frozen set's memory."""
    return " ".join(sorted(words))


def _spell(text: str) -> str:
    return f" {' '.join(list_written_words(text))} "


def _significant_phonetic_keys(text: str) -> frozenset[str]:
    if text.isascii() and text.isalnum() and 1 < len(text) <= CHARACTERS_MAX:
        plain = text.lower()  # most words need no other normalization
        if plain not in NUMBERS:
            return frozenset(() if plain in _INSIGNIFICANT_WORDS else (phonetic_key(plain),))
    return frozenset(word.sound for word in _list_significant_words(text))


def _list_significant_words(text: str) -> list[Word]:
    """Return the words, without particles, initials, titles or legal forms."""
    return [
        word
        for word in normalize_name(text, _parse_unabbreviated_word).words
        if (len(word.text) > 1 or word.text.isdigit()) and word.text not in _INSIGNIFICANT_WORDS
    ]


def _parse_unabbreviated_word(text: str) -> Word:
    return Word(text, phonetic_key(text))
