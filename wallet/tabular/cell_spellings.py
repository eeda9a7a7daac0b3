"""Recognizes the many ways in which exported tables spell a status or a missing value."""

from collections.abc import Mapping
from typing import Final, Literal, TypeVar

from tallystick.wallet.tabular.column_headers import normalize_word

T = TypeVar("T")
Status = Literal["settled", "pending", "rejected"]

_NULLS: Final = frozenset(("", "-", "null", "none", "nan", "n/a", "na", "#n/a", "\\n"))


def is_null(text: str) -> bool:
    """Return whether a cell is empty or holds a database's placeholder for a missing value."""
    return text.casefold() in _NULLS


def index_spellings(spellings_by_value: Mapping[T, str]) -> dict[str, T]:
    return {word: value for value, words in spellings_by_value.items() for word in words.split()}


def look_up_spelling(spellings: Mapping[str, T], text: str, field_name: str, advice: str) -> T:
    try:
        return spellings[normalize_word(text)]
    except KeyError:
        raise ValueError(f"unknown {field_name} {text[:60]!r}: {advice}") from None


_STATUSES: Final[dict[str, Status]] = index_spellings(
    {
        "settled": "settled booked book completed complete executed posted processed "
        "paid success successful ok accepted approved acsc accc final gebucht",
        "pending": "pending held waiting queued pdng vorgemerkt",
        "rejected": "rejected refused declined denied failed blocked cancelled canceled "
        "returned reversed expired revoked canc rjct abgelehnt",
    }
)


def parse_status(text: str) -> Status:
    """Return the status that a cell names. A payment without a status has settled."""
    if is_null(text):
        return "settled"
    return look_up_spelling(_STATUSES, text, "status", "use settled, pending or rejected")
