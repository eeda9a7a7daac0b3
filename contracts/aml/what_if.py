"""Replays past payments against proposed AML limits to show which outcomes would change.

The simulation does not affect the ledger. Payments are replayed in order with separate running
totals, so a payment that would have been rejected does not count towards later totals. Balances are
not simulated: a payment that passes the proposed limits might still have lacked funds.
"""

from collections.abc import Callable, Collection
from enum import Enum, auto
from typing import Final

from tallystick.contracts.aml.active_limits import NO_LIMITS, ActiveRules
from tallystick.contracts.aml.evaluation import evaluate
from tallystick.contracts.aml.rolling_window import Window
from tallystick.network.wire.reason_codes import RejectReason

BY_RULE: Final = frozenset(
    reason.number
    for reason in (
        RejectReason.CAP_PER_PAYMENT,
        RejectReason.ROLLING_TOTAL,
        RejectReason.MISSING_RULE,
    )
)
"""The numbers of the rejection reasons that AML limits produce."""


class Verdict(Enum):
    """How the proposed limits would change a payment's outcome."""

    SAME = auto()
    REFUSED = auto()
    """The payment settled, but the proposed limits would have rejected it."""
    PASSES = auto()
    """An AML limit rejected the payment, but the proposed limits would have allowed it."""


class LimitSimulation:
    """Replays payments in order against proposed AML limits."""

    def __init__(
        self,
        rules: ActiveRules,
        tried: Collection[tuple[str, int]],
        tier_of: Callable[[bytes], int],
    ) -> None:
        """Set up a simulation of `rules`.

        `tried` lists the (asset, tier) pairs whose limits differ; other payments are unaffected.
        `tier_of` returns an account's tier.
        """
        self._rules = rules
        self._tried = frozenset(tried)
        self._assets = frozenset(asset for asset, _ in tried)
        self._tier_of = tier_of
        self._tiers: dict[bytes, int] = {}
        self._sent: dict[tuple[bytes, str], Window] = {}

    def concerns(self, payer: bytes, asset: str) -> int | None:
        """Return the payer's tier if the proposed limits apply to its payments in `asset`, else
        None.
        """
        if asset not in self._assets:
            return None
        tier = self._tiers.get(payer)
        if tier is None:
            tier = self._tiers[payer] = self._tier_of(payer)
        return tier if (asset, tier) in self._tried else None

    def judge(
        self, payer: bytes, asset: str, tier: int, amount_minor: int, hour: int, reason: int
    ) -> tuple[Verdict, RejectReason | None]:
        """Replay one payment and return how its outcome changes and the new rejection reason, if
        any.

        `reason` is the number of the original rejection reason, or 0 if the payment settled.
        """
        if reason and reason not in BY_RULE:
            return Verdict.SAME, None
        key = payer, asset
        window = self._sent.get(key) or Window(hour, 0, 0)
        limits = self._rules.get((asset, tier), NO_LIMITS)
        _, refused = evaluate(limits, amount_minor, window.sent_minor(hour))
        if refused is None:
            self._sent[key] = window.with_payment(hour, amount_minor)
            return (Verdict.PASSES if reason else Verdict.SAME), None
        return (Verdict.SAME if reason else Verdict.REFUSED), refused
