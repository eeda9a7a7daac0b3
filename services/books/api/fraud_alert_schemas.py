"""The shapes of what a fraud model has noticed, and of people's verdicts."""

from pydantic import StrictBool

from tallystick.server.http.schemas import Hex
from tallystick.services.books.api.schemas import AsOf, Model, Payment, PlaceText


class NewVerdict(Model):
    is_fraud: StrictBool


class Verdict(Model):
    """Whether somebody found a payment to be fraud."""

    is_fraud: bool
    author: str
    said_ms: int


class Notice(Model):
    """What a model said of a payment, and what people say."""

    payment: Payment
    ended: Payment | None
    """Its final outcome, if it has waited and waits no more."""
    score: int
    """Basis points: at 5000 one ordinary payment in 100 looks as odd, at 7500 one in 1,000, at 10000 one in 10,000."""
    is_high: bool
    model: Hex
    reasons: list[str]
    """For people, the strongest first."""
    verdict: Verdict | None
    """Of your own house."""
    bank_verdict: Verdict | None
    """For the supervisor: that of the payer's bank."""
    earlier_verdicts: list[Verdict] = []
    """The verdicts that `verdict` replaced, newest first; at most 100."""
    earlier_bank_verdicts: list[Verdict] = []
    """The same for `bank_verdict`."""


class OneNotice(Notice):
    """The notice of one payment."""

    as_of: AsOf


class Scoring(Model):
    """How the fraud service goes. While it is silent or behind, notices may be missing."""

    height: int
    """Every payment up to this block is scored."""
    model: str
    is_approved: bool
    is_silent: bool
    is_behind: bool
    is_score_drift: bool
    drifted: list[str]
    """Features whose values are spread otherwise than in the model's data, the worst first."""


class PageOfNotices(Model):
    """One page of high notices, the newest first."""

    notices: list[Notice]
    next: PlaceText | None
    """Ask again with it as `before`, also if this page is empty."""
    scoring: Scoring | None
    """Null where no service ever ran."""
    as_of: AsOf
