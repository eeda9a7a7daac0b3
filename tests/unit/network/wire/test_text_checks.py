"""Tests that the set of printable characters is independent of the Python version, so that all
validators agree on whether a name is valid.
"""

import re
import sys
from pathlib import Path

import pytest

from tallystick.network.wire.printable_chars import PRINTABLE
from tallystick.network.wire.text_checks import (
    WHITE_SPACE,
    ascii_lower,
    has_recent_unicode,
    is_printable,
    is_valid_code,
    is_valid_name,
    strip_whitespace,
)

ALL_CHARS = [chr(point) for point in range(sys.maxunicode + 1)]
JS_TABLE_PATH = Path(__file__).parents[4] / "js/src/printable.js"

UNICODE_16_CHAR = "\U0001fae9"
"""The emoji "face with bags under eyes" from Unicode 16.0. It is printable in Python 3.14 but not
in 3.11 to 3.13.
"""


def test_table_includes_python_printable_characters():
    """This keeps existing ledgers valid. Python versions after 3.14 add characters that the frozen
    table will never include.
    """
    missing = [char for char in ALL_CHARS if char.isprintable() and not is_printable(char)]
    if sys.version_info < (3, 15):
        assert missing == []
    else:
        assert all(char > "\xff" for char in missing)


def test_extra_printable_characters_are_unassigned_in_python():
    """Such characters must be unassigned (Cn) in the running Python, and never control, format or
    separator characters.
    """
    import unicodedata

    extra = [char for char in ALL_CHARS if is_printable(char) and not char.isprintable()]
    assert {unicodedata.category(char) for char in extra} <= {"Cn"}


def test_table_size_matches_unicode_16():
    assert sum(map(is_printable, ALL_CHARS)) == 154_810


def test_javascript_character_table_matches_python():
    (ranges,) = re.findall(r"`\n(.*?)`", JS_TABLE_PATH.read_text(), re.DOTALL)
    assert ranges.split() == PRINTABLE.split()


def test_unicode_16_character_is_valid_in_name():
    assert is_valid_name("Bank " + UNICODE_16_CHAR)


@pytest.mark.parametrize(
    "name",
    [" Bank", "Bank ", "Ba\u00a0nk", "Ba\u202enk", "Ba\nnk", "Bank\u200b", "\ud800", "\U0010ffff"],
)
def test_invisible_characters_make_name_invalid(name):
    assert not is_valid_name(name)


def test_whitespace_set_matches_python():
    assert {char for char in ALL_CHARS if char.isspace()} == WHITE_SPACE


def test_codes_are_ascii_uppercase_and_digits():
    assert is_valid_code("USD")
    assert is_valid_code("X2")
    assert not any(map(is_valid_code, ("", "usd", "ÜSD", "US D", "\u0661", "Ａ")))


def test_ascii_lower_changes_only_ascii():
    assert ascii_lower("SETTLED, ÄÖ \u0130") == "settled, ÄÖ \u0130"


def test_trimming_removes_only_outer_whitespace():
    assert strip_whitespace("\u3000\t rent  march \n") == "rent  march"


def test_recent_unicode_is_unprintable_in_python_3_11():
    recent = [char for char in ALL_CHARS if has_recent_unicode(char)]
    assert len(recent) == 154_810 - 144_516
    assert all(map(is_printable, recent))
    if sys.version_info < (3, 12):
        assert not any(char.isprintable() for char in recent)
