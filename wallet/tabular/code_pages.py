"""Detects names that were decoded as Windows-1252 but were saved in another code page.

A text file in a legacy code page does not declare its encoding, and almost any bytes are valid
Windows-1252. This module only finds evidence against Windows-1252. It never selects another
encoding: the user must name that.
"""

import re
from typing import Final

WESTERN: Final = "windows-1252"
_CENTRAL_EUROPEAN: Final = "windows-1250"
_CYRILLIC: Final = "windows-1251"

_ALPHABETS: Final = (
    "àâæçéèêëîïôœùûüÿ",  # French
    "áéíñóúüªº",  # Spanish
    "àáâãçéêíóôõúüªº",  # Portuguese
    "àçèéíìïòóùúü",  # Italian, Catalan
    "åäæéöøü",  # Danish, Norwegian, Swedish, Finnish
    "áæðéíóöúýþ",  # Icelandic
    "äõöšüž",  # Estonian
)
"""Non-ASCII letters of the Western languages that use letters which Windows-1250 lacks."""

_OTHER_SCRIPT: Final = re.compile(
    r"[^\x00-\x7f]{4}|(?<![^\W\d])[À-ÿ]{2,}(?![^\W\d])|\N{REPLACEMENT CHARACTER}"
)
"""A long run of non-ASCII characters, a word without ASCII letters, or an undefined byte."""


def is_garbled(text: str) -> bool:
    """Return whether `text`, decoded as Windows-1252, is implausible in a Western language."""
    if text.isascii():
        return False
    if _OTHER_SCRIPT.search(text):
        return True
    letters = (
        char if (char.isalpha() or _as_central_european(char).isalpha()) else " " for char in text
    )
    return not all(map(_is_western, "".join(letters).split()))


def describe_other_decodings(text: str) -> str:
    """Describe how a garbled name would read in the Central European and Cyrillic code pages, for
    use in an error message.
    """
    return ", ".join(
        f"{_redecode(text, encoding)!r} in {encoding}"
        for encoding in (_CENTRAL_EUROPEAN, _CYRILLIC)
    )


def _is_western(word: str) -> bool:
    if word == _as_central_european(word):
        return True
    letters = {char for char in word.lower() if not char.isascii()}
    return any(letters.issubset(alphabet) for alphabet in _ALPHABETS)


def _as_central_european(text: str) -> str:
    return _redecode(text, _CENTRAL_EUROPEAN)


def _redecode(text: str, encoding: str) -> str:
    return text.encode(WESTERN, "replace").decode(encoding, "replace")
