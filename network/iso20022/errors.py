"""What is wrong with a message, in sentences that name the element, the value and the rule."""

from dataclasses import dataclass
from typing import Final

VALUE_LENGTH_SHOWN_MAX: Final = 60


@dataclass(frozen=True, slots=True)
class Fault:
    """One broken rule."""

    element: str
    """Its path, such as `FIToFICstmrCdtTrf/CdtTrfTxInf[2]/PmtId/UETR`."""
    value: str | None
    """What stands there, or how it begins if it is long; None if the fault is no value's, such as an element that is missing."""
    rule: str
    """The rest of the sentence, beginning with a verb: "is not a BIC"."""
    line: int
    structural: bool = False
    """A schema finds it, too."""

    def __str__(self) -> str:
        shown = "" if self.value is None else f" {self.value!r}"
        return f"{self.element} (line {self.line}):{shown} {self.rule}."


class Unreadable(Exception):
    """A file of which nothing is taken: it is no harmless XML, it was cut short, or it is beyond a bound."""

    def __init__(self, sentence: str) -> None:
        super().__init__(sentence)
        self.sentence = sentence


def shortened(value: str) -> str:
    """The beginning of a value that is too long for a sentence."""
    if len(value) <= VALUE_LENGTH_SHOWN_MAX:
        return value
    return value[:VALUE_LENGTH_SHOWN_MAX] + "…"
