"""Splits a name into comparable words, ignoring case, accents, punctuation and legal forms."""

import re
import unicodedata
from collections.abc import Callable
from functools import cache
from typing import Final, NamedTuple

from msgspec import Struct

from tallystick.services.fraud.screening import vocabulary
from tallystick.services.fraud.screening.abbreviations import find_full_forms
from tallystick.services.personal_data.name_spelling import fold_character, romanize_word

CHARACTERS_MAX: Final = 350
"""Only this many characters of a name are compared. It is the length of OFAC's name field."""
PERSON_WORDS_MAX: Final = 4
"""A name without a comma is also read with its last word first, if it has at most this many."""

_LEGAL_PHRASE: Final = re.compile(rf"\b(?:{'|'.join(vocabulary.LEGAL_PHRASES)})\b")
_DOTTED: Final = re.compile(r"\b(?:[a-z]\.){1,5}[a-z]\b")
_SOUND: Final = re.compile("|".join(vocabulary.SOUNDS))
_REPEATED: Final = re.compile(r"(\D)(?=\1)")
_COMMA: Final = ","
_BREAK: Final = "|"
"""Stands for a dash, a bracket or a legal form, after which a branch or an address may follow."""
_BREAK_PUNCTUATION: Final = re.compile(r"\s[-–—/]|[-–—/]\s|[(\[;:]")
_ATTACHED_LEGAL_FORM: Final = re.compile(
    r"(?<=.{8})(?:(?:co|company)?(?:ltd|limited)|company|corp|corporation|gmbh|inc|llc)$"
)
_CHINESE_NAME: Final = re.compile(rf"(?:{vocabulary.PINYIN_SYLLABLE} ?){{2,3}}")


class Word(NamedTuple):
    """One word of a name."""

    text: str
    sound: str
    """The word's `phonetic_key`."""
    full_forms: tuple[str, ...] = ()
    """The words that this one may abbreviate."""


class Name(Struct, frozen=True, gc=False):
    """A normalized name."""

    words: tuple[Word, ...]
    """The words in their written order, without titles and legal forms."""
    family_words: int
    """The number of words before the comma of "FAMILY, Given", or 0."""
    breaks: tuple[int, ...]
    """The positions of the words that follow a dash, a bracket or a legal form."""
    unspaced: tuple[str, ...]
    """The name as one word, in each usual order, with and without its titles and legal forms."""
    length: int
    """The number of characters as written."""

    @property
    def letter_count(self) -> int:
        """The number of letters and digits in the words."""
        return sum(len(word.text) for word in self.words)

    @property
    def is_chinese(self) -> bool:
        """Whether the name consists of two or three syllables of romanized Mandarin."""
        text = " ".join(word.text for word in self.words)
        return len(self.words) > 1 and bool(_CHINESE_NAME.fullmatch(text))


def parse_word(text: str) -> Word:
    """Return a normalized word with its sound and its possible full forms."""
    return Word(text, phonetic_key(text), find_full_forms(text))


def normalize_name(text: str, word_parser: Callable[[str], Word] = parse_word) -> Name:
    """Return the normalized form of a name. It has no words if the text has no letter or digit.

    `word_parser` lets a caller with many names cache `parse_word`.
    """
    clean_text = _clean_text(text[:CHARACTERS_MAX])
    tokens = _convert_number_words(_LEGAL_PHRASE.sub(f" {_BREAK} ", clean_text).split())
    words: list[str] = []
    break_positions, comma_positions = [], []
    for token in tokens:
        if token == _COMMA:
            comma_positions.append(len(words))
        elif token == _BREAK or token in vocabulary.LEGAL_FORMS:
            break_positions.append(len(words))
        elif token not in vocabulary.TITLES:
            words.append(token)
    full_text = clean_text.replace(_BREAK, " ")
    if not words:  # the name consists only of titles and legal forms
        words = full_text.replace(_COMMA, " ").split()
    comma_positions = [position for position in comma_positions if 0 < position < len(words)]
    # A single comma follows the family name, as in "Smith, John".
    family_words = comma_positions[0] if len(comma_positions) == 1 else 0
    unspaced_forms = _list_unspaced_forms(full_text, words, family_words) if words else ()
    return Name(
        tuple(map(word_parser, words)),
        family_words,
        tuple(break_positions),
        unspaced_forms,
        len(text.strip()),
    )


def list_written_words(text: str) -> list[str]:
    """Return the romanized words of a text in order, including titles and legal forms."""
    return _clean_text(text).replace(_COMMA, " ").replace(_BREAK, " ").split()


def _clean_text(text: str) -> str:
    """Return the romanized words, commas and breaks of a name, separated by single spaces."""
    folded = unicodedata.normalize("NFKD", text).casefold()
    cleaned = "".join(map(_clean_character, _BREAK_PUNCTUATION.sub(_BREAK, folded)))
    if not cleaned.isascii():
        cleaned = " ".join(map(romanize_word, cleaned.split()))
    return " ".join(_DOTTED.sub(_join_dotted_legal_form, cleaned).replace(".", " ").split())


def _list_unspaced_forms(written: str, words: list[str], family_words: int) -> tuple[str, ...]:
    before_comma, _, after_comma = written.replace(" ", "").partition(_COMMA)
    after_comma = after_comma.replace(_COMMA, "")
    forms = [before_comma + after_comma, "".join(words)]
    if family_words:
        forms += [after_comma + before_comma, "".join(words[family_words:] + words[:family_words])]
    elif len(words) == 1:
        forms.append(_ATTACHED_LEGAL_FORM.sub("", words[0]))
    elif len(words) <= PERSON_WORDS_MAX:
        forms.append("".join([words[-1], *words[:-1]]))
    return tuple(dict.fromkeys(forms))


def phonetic_key(word: str) -> str:
    """Return a spelling that is the same for common romanizations, such as Yusuf and Youssuf."""
    return _REPEATED.sub("", _SOUND.sub(lambda match: vocabulary.SOUNDS[match[0]], word))


@cache
def _clean_character(character: str) -> str:
    """Return the character, a space if it separates words, or nothing if it is insignificant."""
    if character in (_COMMA, _BREAK):
        return f" {character} "
    return character if character == "." else fold_character(character)


def _join_dotted_legal_form(match: re.Match[str]) -> str:
    """Join the letters of a dotted legal form, such as `s.a.`, but leave initials separate."""
    joined = match[0].replace(".", "")
    return joined if joined in vocabulary.LEGAL_FORMS or joined in ("oo", "rl") else match[0]


def _convert_number_words(words: list[str]) -> list[str]:
    """Replace English numbers below 100 with digits."""
    converted: list[str] = []
    follows_tens = False
    for word in words:
        digits = vocabulary.NUMBERS.get(word, word)
        if follows_tens and len(digits) == 1 and digits.isdigit():
            converted[-1] = converted[-1][0] + digits
        else:
            converted.append(digits)
        follows_tens = digits != word and digits.endswith("0") and digits != "10"
    return converted
