"""What the books answer about fraud scores, as plain values. What somebody may not see (`visibility`) is left out of them already."""

from dataclasses import dataclass
from typing import Final

from tallystick.services.books.store.fraud_tables import Health
from tallystick.services.books.view_models import KnownPayment

POINTS_PER_TENFOLD: Final = 2_500
"""A score that is so many basis points higher is ten times as rare."""


@dataclass(frozen=True, slots=True)
class Verdict:
    """Whether somebody found a payment to be fraud."""

    is_fraud: bool
    author: str
    said_ms: int


@dataclass(frozen=True, slots=True)
class Notice:
    """What a model said of a payment, and what people say."""

    payment: KnownPayment
    """As it was ordered."""
    ended: KnownPayment | None
    """Its final outcome, if it has waited and waits no more."""
    score: int
    """Basis points."""
    is_high: bool
    """Whether it belongs on the list of work."""
    model: bytes
    reasons: tuple[str, ...]
    """The strongest first."""
    verdict: Verdict | None
    """The newest one of the viewer's own house."""
    bank_verdict: Verdict | None
    """For the supervisor: that of the payer's bank."""
    earlier_verdicts: tuple[Verdict, ...] = ()
    """The verdicts that `verdict` replaced, newest first."""
    earlier_bank_verdicts: tuple[Verdict, ...] = ()
    """The verdicts that `bank_verdict` replaced, newest first."""

    @property
    def one_in(self) -> int:
        """Of how many ordinary payments one looks as odd, in two digits."""
        number = round(10 ** (self.score / POINTS_PER_TENFOLD))
        return int(round(number, 2 - len(str(number))))


@dataclass(frozen=True, slots=True)
class Scoring:
    """How the fraud service goes."""

    health: Health
    """What it said last."""
    told_ms: int
    scored_ms: int
    """Time of the block up to which every payment is scored."""
    is_silent: bool
    is_behind: bool
