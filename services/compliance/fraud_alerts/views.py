"""Result types for fraud queries. They contain only what the viewer may see."""

from dataclasses import dataclass
from typing import Final

from tallystick.services.database.tables.fraud import Health
from tallystick.services.database.view_models import IndexedPayment

POINTS_PER_TENFOLD: Final = 2_500
"""Increase in score, in basis points, that makes a payment ten times as rare."""


@dataclass(frozen=True, slots=True)
class Verdict:
    """An officer's decision on whether a payment was fraudulent."""

    is_fraud: bool
    author: str
    said_ms: int


@dataclass(frozen=True, slots=True)
class FraudAlertView:
    """A fraud alert: a model's score for a payment, and the dispositions recorded for it."""

    payment: IndexedPayment
    """The payment as it was first ordered."""
    ended: IndexedPayment | None
    """The final outcome, if the payment was held and the hold has ended."""
    score: int
    """The fraud score, in basis points."""
    is_high: bool
    """Whether the score is high enough for the review queue."""
    model: bytes
    reasons: tuple[str, ...]
    """Reasons for the score, most significant first."""
    verdict: Verdict | None
    """The latest disposition by the viewer's own institution."""
    bank_verdict: Verdict | None
    """The latest disposition by the payer's bank. Set only for a supervisor."""
    earlier_verdicts: tuple[Verdict, ...] = ()
    """The dispositions that `verdict` superseded, newest first."""
    earlier_bank_verdicts: tuple[Verdict, ...] = ()
    """The dispositions that `bank_verdict` superseded, newest first."""

    @property
    def one_in(self) -> int:
        """The fraud score expressed as "one in N ordinary payments looks this unusual". N is
        rounded to two significant digits.
        """
        number = round(10 ** (self.score / POINTS_PER_TENFOLD))
        return int(round(number, 2 - len(str(number))))


@dataclass(frozen=True, slots=True)
class FraudServiceStatus:
    health: Health
    """The service's latest health report."""
    reported_ms: int
    scored_ms: int
    """Time of the block up to which all payments have been scored."""
    is_silent: bool
    is_behind: bool
