"""The responses of the fraud alert routes. Each struct encodes its JSON and defines its OpenAPI
schema.
"""

from msgspec import Struct

from tallystick.network.proofs.history_entries import Hex, PlaceText
from tallystick.services.books.api.documents import Payment
from tallystick.services.compliance.fraud_alerts.views import Verdict
from tallystick.services.database.view_models import AsOf


class Notice(Struct, frozen=True, kw_only=True):
    """A fraud alert: the model's assessment of a payment, and any officers' decisions on whether it
    was fraud."""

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
    """The disposition recorded by the payer's bank. For regulators only."""
    earlier_verdicts: list[Verdict]
    """The dispositions that `verdict` replaced, newest first; at most 100."""
    earlier_bank_verdicts: list[Verdict]
    """The dispositions that `bank_verdict` replaced, newest first; at most 100."""


class OneNotice(Notice, frozen=True, kw_only=True):
    """The fraud alert for a single payment."""

    as_of: AsOf


class Scoring(Struct, frozen=True, kw_only=True):
    """Status of the fraud service. Fraud alerts may be missing while the fraud service is not
    reporting or lags behind the ledger."""

    height: int
    """All payments up to this block have been scored."""
    model: str
    is_approved: bool
    is_silent: bool
    is_behind: bool
    is_score_drift: bool
    drifted: list[str]
    """Features whose distribution differs from the training data, largest drift first."""


class PageOfNotices(Struct, frozen=True, kw_only=True):
    """One page of high-scoring fraud alerts, newest first."""

    notices: list[Notice]
    next: PlaceText | None
    """Pass this as `before` to get the next page, even if this page is empty."""
    scoring: Scoring | None
    """Null if the fraud service has never run."""
    as_of: AsOf
