"""Defines `Held`, the error that reports a payment held for manual review when the caller expects a
final outcome.
"""

from tallystick.wallet.core.outcomes import Interim
from tallystick.wallet.errors import OutcomeUnknown


class Held(OutcomeUnknown):
    """The payment is held with its funds reserved, or is queued. Do not pay it again."""

    hint = (
        "Do not pay again. Repeat the call, or use `wallet.wait_for_outcome`, to get the final "
        "outcome."
    )

    outcome: Interim
    """The verified interim outcome."""

    def __init__(self, outcome: Interim, context: str = "The payment is not final") -> None:
        super().__init__(f"{context}: {outcome.sentence}", outcome.reference)
        self.outcome = outcome
