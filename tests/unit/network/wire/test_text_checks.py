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
    is_code,
    is_name,
    is_printable,
    trimmed,
)

EVERY = [chr(point) for point in range(sys.maxunicode + 1)]
BROWSER = Path(__file__).parents[4] / "js/src/printable.js"

NEWEST = "\U0001fae9"
"""The emoji "face with bags under eyes" from Unicode 16.0. It is printable in Python 3.14 but not
in 3.11 to 3.13.
"""


def test_whatever_the_running_python_prints_shows_here_too():
    """This keeps existing ledgers valid. Python versions after 3.14 add characters that the frozen
    table will never include.
    """
    missing = [each for each in EVERY if each.isprintable() and not is_printable(each)]
    if sys.version_info < (3, 15):
        assert missing == []
    else:
        assert all(each > "\xff" for each in missing)


def test_what_shows_here_and_not_in_the_running_python_is_younger_than_it():
    """Such characters must be unassigned (Cn) in the running Python, and never control, format or
    separator characters.
    """
    import unicodedata

    more = [each for each in EVERY if is_printable(each) and not each.isprintable()]
    assert {unicodedata.category(each) for each in more} <= {"Cn"}


def test_the_table_has_the_size_of_unicode_16():
    assert sum(map(is_printable, EVERY)) == 154_810


def test_the_browser_has_the_same_table():
    (ranges,) = re.findall(r"`\n(.*?)`", BROWSER.read_text(), re.DOTALL)
    assert ranges.split() == PRINTABLE.split()


def test_a_new_character_is_good_in_a_name_under_every_python():
    assert is_name("Bank " + NEWEST)


@pytest.mark.parametrize(
    "name",
    [" Bank", "Bank ", "Ba\u00a0nk", "Ba\u202enk", "Ba\nnk", "Bank\u200b", "\ud800", "\U0010ffff"],
)
def test_what_does_not_show_is_no_name(name):
    assert not is_name(name)


def test_white_space_is_what_python_calls_so():
    assert {each for each in EVERY if each.isspace()} == WHITE_SPACE


def test_codes_are_capitals_and_digits_of_ascii():
    assert is_code("USD")
    assert is_code("X2")
    assert not any(map(is_code, ("", "usd", "ÜSD", "US D", "\u0661", "Ａ")))


def test_only_ascii_capitals_become_small():
    assert ascii_lower("SETTLED, ÄÖ \u0130") == "settled, ÄÖ \u0130"


def test_white_space_goes_from_the_ends_alone():
    assert trimmed("\u3000\t rent  march \n") == "rent  march"


def test_young_letters_are_those_that_python_3_11_does_not_print():
    young = [each for each in EVERY if has_recent_unicode(each)]
    assert len(young) == 154_810 - 144_516
    assert all(map(is_printable, young))
    if sys.version_info < (3, 12):
        assert not any(each.isprintable() for each in young)
