"""The possible outcomes of a transaction, for example `from tallystick.outcomes import Settled`."""

from tallystick.wallet.core.outcomes import (
    Accepted,
    DeadlineEvidence,
    Expired,
    FinalOutcome,
    Interim,
    Outcome,
    Pending,
    Received,
    Reference,
    Rejected,
    RuleFinding,
    Settled,
    headroom_minor,
    is_final,
)

__all__ = [
    "Accepted",
    "DeadlineEvidence",
    "Expired",
    "FinalOutcome",
    "Interim",
    "Outcome",
    "Pending",
    "Received",
    "Reference",
    "Rejected",
    "RuleFinding",
    "Settled",
    "headroom_minor",
    "is_final",
]
