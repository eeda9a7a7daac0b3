"""Summarizes an ordered transaction's outcome in plain fields, for clients that do not parse
receipts.

`state` gives the transaction's progress and `status` the ledger's decision. A payment that is
queued for funds or held for review is not final, and its state is "waiting".
"""

from dataclasses import dataclass

from tallystick.network.proofs.receipts import Outcome, Status
from tallystick.network.wire.reason_codes import BY_NUMBER, RejectReason


@dataclass(frozen=True, slots=True)
class OutcomeSummary:
    """A transaction's outcome, as shown in API responses."""

    state: str
    """"final" or "waiting"."""
    status: str
    """"settled", "rejected" or "expired" when final; "queued" or "held" while waiting."""
    reason: str | None
    """The reason code if the transaction has not settled."""
    detail: str
    """The message for the reason code, or empty if the transaction has settled."""


def summarize_outcome(outcome: Outcome) -> OutcomeSummary:
    reason: RejectReason | None = BY_NUMBER.get(outcome.reason)
    unknown_code = str(outcome.reason) if outcome.reason else None
    return OutcomeSummary(
        "final" if outcome.final else "waiting",
        Status(outcome.status).name.lower(),
        reason.code if reason else unknown_code,
        reason.sentence if reason else "",
    )
