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
    """The `sound_of` each word."""
    ignored: tuple[str, ...]
    """The titles and legal forms."""


def normalize(text: str) -> Name:
    """Return the normalized form of a name. It has no words if the text has no letter or digit."""
    folded = unicodedata.normalize("NFKD", text[:CHARACTERS_MAX]).casefold()
    kept = "".join(map(_kept, folded))
    if not kept.isascii():
        kept = " ".join(map(_romanized, kept.split()))
    kept = " ".join(_DOTTED.sub(_undotted, kept).replace(".", " ").split())
    written = kept.split()
    rest = _LEGAL_PHRASE.sub(" ", kept).split()
    words = _with_digits([each for each in rest if each not in _IGNORED] or written)
    ignored = [*_LEGAL_PHRASE.findall(kept), *(each for each in rest if each in _IGNORED)]
    return Name(tuple(words), tuple(map(sound_of, words)), tuple(ignored))


def sound_of(word: str) -> str:
    """Return a spelling that is the same for common romanizations, such as Yusuf and Youssuf."""
    return _REPEATED.sub(r"\1", _SOUND.sub(lambda found: vocabulary.SOUNDS[found[0]], word))


@cache
def _kept(character: str) -> str:
    """Return the character, a space if it separates words, or nothing if it is insignificant."""
    category = unicodedata.category(character)
    is_accent = category[0] == "M" and character < _FIRST_INDIC
    if is_accent or category == "Cf" or character in _APOSTROPHES:
        return ""
    return character if category[0] in "LNM" or character == "." else " "


def _romanized(word: str) -> str:
    """Romanize a word. Within a Latin word, a foreign letter stands for the one it resembles."""
    return (word.translate(_LOOKALIKES) if _LATIN.search(word) else word).translate(_ROMANIZATION)


def _undotted(found: re.Match[str]) -> str:
    """Join the letters of a dotted legal form, such as `s.a.`, but leave initials separate."""
    joined = found[0].replace(".", "")
    return joined if joined in vocabulary.LEGAL_FORMS or joined in ("oo", "rl") else found[0]


def _with_digits(words: list[str]) -> list[str]:
    """Replace English numbers below 100 with digits."""
    found: list[str] = []
    follows_tens = False
    for word in words:
        digits = vocabulary.NUMBERS.get(word, word)
        if follows_tens and len(digits) == 1 and digits.isdigit():
            found[-1] = found[-1][0] + digits
        else:
            found.append(digits)
        follows_tens = digits != word and digits.endswith("0") and digits != "10"
    return found
