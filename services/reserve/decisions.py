"""The reserve's state machine: the next step of each RTGS entry and each withdrawal, without I/O.

The supply never exceeds the backing, because the service issues after the RTGS has credited, and
redeems before the RTGS debits. Each fact that permits a step stays true, and each step competes for
one ledger id. A step is therefore still safe when a suspended process takes it much later. Only
a block can overtake a decision, so blocks are read again before each redemption.
`tests/spec/reserve_spec.py` searches every order of events through these functions.
"""

from collections.abc import Iterable
from enum import Enum, auto
from typing import NamedTuple


class Use(Enum):
    """What the ledger has under the ids of one step."""

    UNUSED = auto()
    """Nothing, or only rejected attempts."""
    SETTLED = auto()
    MARKED = auto()


class Redemption(Enum):
    """Whether a withdrawal has been redeemed, and the purpose that its `Redeem` records."""

    NONE = auto()
    FOR_PAYOUT = auto()
    FOR_REFUND = auto()


class Hold(Enum):
    """What a restriction with a withdrawal's digest has done to its money. The names are stored."""

    NONE = auto()
    BLOCKED = auto()
    SEIZED = auto()


class Step(Enum):
    """What the service does next."""

    WAIT = auto()
    FINISH = auto()
    ISSUE = auto()
    DISMISS = auto()
    """Use up an entry's id with a marker, so that nothing is ever issued for it."""
    REDEEM_FOR_PAYOUT = auto()
    REDEEM_FOR_REFUND = auto()
    SEND_PAYOUT = auto()
    MARK_PAID = auto()
    MARK_SEIZED = auto()
    """Use up a redemption's id with a marker, so that the withdrawal is never paid or refunded."""
    REFUND = auto()


class EntryFacts(NamedTuple):
    """What is known about an entry of the backing account that is not a payout's debit."""

    amount_minor: int
    """Negative for a debit."""
    use: Use
    is_funding: bool
    """Whether a camt.054 shows a credit from a registered bank that is not a reversal."""
    may_be_payout: bool = False
    """Whether it is a debit without an id that could include an unpaid withdrawal."""
    is_resolved: bool = False
    """Whether an operator asks to dismiss it."""


class WithdrawalFacts(NamedTuple):
    """What is known about a settled payment to the issuer's account."""

    amount_minor: int
    redemption: Redemption
    ending: Use
    """SETTLED after a refund, and MARKED after a payout or a seizure."""
    holds_nonce: bool
    """Whether this process made the redemption, and has not yet tried to send its payout."""
    is_registered: bool
    """Whether the payer is a registered bank's settlement account."""
    is_rtgs_open: bool
    is_debited: bool
    is_refused: bool
    """Whether the RTGS has responded to the payout, and only with final refusals."""
    is_day_reconciled: bool
    """Whether every entry up to the payout's settlement date is known."""
    is_resolved: bool = False
    """Whether an operator asks to refund it."""
    hold: Hold = Hold.NONE

    @property
    def is_held(self) -> bool:
        """Whether a block or a seizure prevents its redemption."""
        return self.redemption is Redemption.NONE and self.hold is not Hold.NONE

    @property
    def is_unpaid(self) -> bool:
        """Whether the amount has left the supply, but is still part of the known backing."""
        is_redeemed = self.redemption is not Redemption.NONE
        return is_redeemed and self.ending is not Use.SETTLED and not self.is_debited


class Position(NamedTuple):
    """The known backing, and the claims on it."""

    backing_minor: int
    supply_minor: int
    unissued_minor: int
    unpaid_minor: int
    unexplained_debits: int

    @property
    def surplus_minor(self) -> int:
        return self.backing_minor - self.supply_minor - self.unissued_minor - self.unpaid_minor

    @property
    def is_sound(self) -> bool:
        """Whether the backing covers every claim, and every debit is explained."""
        return self.surplus_minor >= 0 and not self.unexplained_debits


def compute_position(
    backing_minor: int,
    supply_minor: int,
    entries: Iterable[EntryFacts],
    withdrawals: Iterable[WithdrawalFacts],
) -> Position:
    """Add up the claims of all unfinished entries and withdrawals."""
    amounts = [entry.amount_minor for entry in entries if entry.use is Use.UNUSED]
    return Position(
        backing_minor,
        supply_minor,
        unissued_minor=sum(amount for amount in amounts if amount > 0),
        unpaid_minor=sum(facts.amount_minor for facts in withdrawals if facts.is_unpaid),
        unexplained_debits=sum(amount < 0 for amount in amounts),
    )


def decide_entry(facts: EntryFacts, *, is_stopped: bool) -> Step:
    """Return an entry's next step. An operator can dismiss it while the service is stopped."""
    if facts.use is not Use.UNUSED:
        return Step.FINISH
    if facts.is_resolved:
        return Step.WAIT if facts.may_be_payout else Step.DISMISS
    return Step.ISSUE if facts.is_funding and not is_stopped else Step.WAIT


def decide_withdrawal(facts: WithdrawalFacts, *, is_stopped: bool) -> Step:
    """Return a withdrawal's next step."""
    if facts.ending is not Use.UNUSED:
        # After a restore, a paid withdrawal stays a claim until its debit is known again.
        return Step.WAIT if facts.is_unpaid else Step.FINISH
    if is_stopped:
        return Step.WAIT
    if facts.redemption is Redemption.FOR_PAYOUT:
        return _decide_payout(facts)
    if facts.is_debited:  # the ledger has lost the redemption, or the debit is not the service's
        return Step.WAIT
    if facts.redemption is Redemption.FOR_REFUND:
        return Step.REFUND
    if facts.is_held:  # the ledger would redeem another withdrawal's money for it
        return Step.MARK_SEIZED if facts.hold is Hold.SEIZED else Step.WAIT
    if facts.is_resolved or not facts.is_registered:
        return Step.REDEEM_FOR_REFUND
    return Step.REDEEM_FOR_PAYOUT if facts.is_rtgs_open else Step.WAIT


def _decide_payout(facts: WithdrawalFacts) -> Step:
    if facts.is_debited:
        return Step.MARK_PAID
    if facts.is_refused or (facts.is_resolved and facts.is_day_reconciled):
        return Step.REFUND
    return Step.SEND_PAYOUT if facts.holds_nonce else Step.WAIT
