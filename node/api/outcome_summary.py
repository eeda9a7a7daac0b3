"""Says in plain fields what became of a transaction that was ordered, for clients that do not look into receipts.

`state` says how far it has come, `status` what the ledger decided. What waits for money or for a person is not final, and its state says so.
"""

from dataclasses import dataclass

from tallystick.network.proofs.receipts import Outcome, Status
from tallystick.network.wire.reason_codes import BY_NUMBER, RejectReason


@dataclass(frozen=True, slots=True)
class Became:
    """What the ledger's outcome says."""

    state: str
    """final, or waiting."""
    status: str
    """settled, rejected, expired; queued or held while it waits."""
    reason: str | None
    """Why it has not settled."""
    detail: str
    """The reason as a sentence; empty if it has settled."""


def became(outcome: Outcome) -> Became:
    """Return what became of a transaction with this outcome."""
    known: RejectReason | None = BY_NUMBER.get(outcome.reason)
    return Became(
        "final" if outcome.final else "waiting",
        Status(outcome.status).name.lower(),
        known.code if known else str(outcome.reason) if outcome.reason else None,
        known.sentence if known else "",
    )
