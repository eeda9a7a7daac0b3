"""Request and response schemas for fraud alerts and their dispositions."""

from pydantic import StrictBool

from tallystick.server.http.schemas import Hex
from tallystick.services.books.api.schemas import AsOf, Model, Payment, PlaceText


class NewVerdict(Model):
    is_fraud: StrictBool


class Verdict(Model):
    """A disposition: an officer's decision on whether a payment was fraud."""

    is_fraud: bool
    author: str
    said_ms: int


class Notice(Model):
    """A fraud alert: the model's assessment of a payment, and any dispositions."""

    payment: Payment
    ended: Payment | None
    """The final outcome, if the payment was held and the hold has ended."""
    score: int
    """Fraud score in basis points. 1 in 100 legitimate payments reaches 5000, 1 in 1,000 reaches
    7500, and 1 in 10,000 reaches 10000.
    """
    is_high: bool
    model: Hex
    reasons: list[str]
    """Human-readable reasons for the score, strongest first."""
    verdict: Verdict | None
    """Your organization's disposition."""
    bank_verdict: Verdict | None
    """The disposition recorded by the payer's bank. For supervisors only."""
    earlier_verdicts: list[Verdict] = []
    """The dispositions that `verdict` replaced, newest first; at most 100."""
    earlier_bank_verdicts: list[Verdict] = []
    """The dispositions that `bank_verdict` replaced, newest first; at most 100."""


class OneNotice(Notice):
    """The fraud alert for a single payment."""

    as_of: AsOf


class Scoring(Model):
    """Status of the fraud service. Alerts may be missing while it is not reporting or is behind."""

    height: int
    """All payments up to this block have been scored."""
    model: str
    is_approved: bool
    is_silent: bool
    is_behind: bool
    is_score_drift: bool
    drifted: list[str]
    """Features whose distribution differs from the training data, largest drift first."""


class PageOfNotices(Model):
    """One page of high-scoring fraud alerts, newest first."""

    notices: list[Notice]
    next: PlaceText | None
    """Pass this as `before` to get the next page, even if this page is empty."""
    scoring: Scoring | None
    """Null if the fraud service has never run."""
    as_of: AsOf
