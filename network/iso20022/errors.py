"""Validation errors for ISO 20022 messages, which name the element, the value and the rule."""

from dataclasses import dataclass
from typing import Final

VALUE_LENGTH_SHOWN_MAX: Final = 60


@dataclass(frozen=True, slots=True)
class Fault:
    """A validation error in one element of a message."""

    element: str
    """The element's path, such as `FIToFICstmrCdtTrf/CdtTrfTxInf[2]/PmtId/UETR`."""
    value: str | None
    """The invalid value, truncated if it is long. None if there is none, as for a missing
    element.
    """
    rule: str
    """The rest of the error sentence, starting with a verb: "is not a BIC"."""
    line: int
    structural: bool = False
    """Whether XML schema validation would also find this error."""

    def __str__(self) -> str:
        value_text = "" if self.value is None else f" {self.value!r}"
        return f"{self.element} (line {self.line}):{value_text} {self.rule}."


class Unreadable(Exception):
    """A whole file is rejected because it is malformed or unsafe XML, truncated, or over a
    limit.
    """

    def __init__(self, sentence: str) -> None:
        super().__init__(sentence)
        self.sentence = sentence


def truncate_value(value: str) -> str:
    """Truncate a long value for display in an error message."""
    if len(value) <= VALUE_LENGTH_SHOWN_MAX:
        return value
    return value[:VALUE_LENGTH_SHOWN_MAX] + "…"
