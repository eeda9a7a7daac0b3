"""Splits a name into comparable words, ignoring case, accents, punctuation and legal forms."""

import re
import unicodedata
from functools import cache
from typing import Final

from msgspec import Struct

from tallystick.services.fraud.screening import vocabulary

CHARACTERS_MAX: Final = 350
"""Only this many characters of a name are compared. It is the length of OFAC's name field."""

_LOOKALIKES: Final = str.maketrans(vocabulary.LOOKALIKES)
_ROMANIZATION: Final = str.maketrans(vocabulary.ROMANIZATION)
_LEGAL_PHRASE: Final = re.compile(rf"\b(?:{'|'.join(vocabulary.LEGAL_PHRASES)})\b")
_DOTTED: Final = re.compile(r"\b(?:[a-z]\.){1,5}[a-z]\b")
_SOUND: Final = re.compile("|".join(vocabulary.SOUNDS))
_REPEATED: Final = re.compile(r"(\D)\1+")
_LATIN: Final = re.compile("[a-z]")
_APOSTROPHES: Final = "'`´‘’ʻʼʾʿ"
_FIRST_INDIC: Final = "\u0900"
"""Combining marks below this character are accents. Most marks above it are vowels."""
_IGNORED: Final = vocabulary.LEGAL_FORMS | vocabulary.TITLES


class Name(Struct, frozen=True, gc=False):
    """A normalized name."""

    words: tuple[str, ...]
    """The words in their written order, without titles and legal forms."""
    sounds: tuple[str, ...]
    """The `phonetic_key` each word."""
    ignored: tuple[str, ...]
    """The titles and legal forms."""


def normalize_name(text: str) -> Name:
    """Return the normalized form of a name. It has no words if the text has no letter or digit."""
    folded = unicodedata.normalize("NFKD", text[:CHARACTERS_MAX]).casefold()
    cleaned = "".join(map(_clean_character, folded))
    if not cleaned.isascii():
        cleaned = " ".join(map(_romanize_word, cleaned.split()))
    cleaned = " ".join(_DOTTED.sub(_join_dotted_legal_form, cleaned).replace(".", " ").split())
    all_words = cleaned.split()
    remaining_words = _LEGAL_PHRASE.sub(" ", cleaned).split()
    words = _convert_number_words(
        [word for word in remaining_words if word not in _IGNORED] or all_words
    )
    ignored = [
        *_LEGAL_PHRASE.findall(cleaned),
        *(word for word in remaining_words if word in _IGNORED),
    ]
    return Name(tuple(words), tuple(map(phonetic_key, words)), tuple(ignored))


def phonetic_key(word: str) -> str:
    """Return a spelling that is the same for common romanizations, such as Yusuf and Youssuf."""
    return _REPEATED.sub(r"\1", _SOUND.sub(lambda match: vocabulary.SOUNDS[match[0]], word))


@cache
def _clean_character(character: str) -> str:
    """Return the character, a space if it separates words, or nothing if it is insignificant."""
    category = unicodedata.category(character)
    is_accent = category[0] == "M" and character < _FIRST_INDIC
    if is_accent or category == "Cf" or character in _APOSTROPHES:
        return ""
    return character if category[0] in "LNM" or character == "." else " "


def _romanize_word(word: str) -> str:
    """Romanize a word. Within a Latin word, a foreign letter stands for the one it resembles."""
    return (word.translate(_LOOKALIKES) if _LATIN.search(word) else word).translate(_ROMANIZATION)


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
