"""Derives the state of a deal from the verified outcomes of its two sides."""

from dataclasses import dataclass
from enum import StrEnum

from tallystick.network.proofs.hex_repr import format_repr
from tallystick.network.wire.ids import AccountId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.wallet.core.deal import Deal, deal_from_instruction, to_wire_legs
from tallystick.wallet.core.outcomes import (
    Interim,
    ReceiptOutcome,
    Rejected,
    Settled,
    get_instruction,
)
from tallystick.wallet.core.tx_builder import Terms


class DealState(StrEnum):
    """The state of a deal, as one side sees it. Only `SETTLED` is true in a boolean context."""

    OPEN = "open"
    """Neither side is committed, and the deadline has not passed."""
    AWAITING_YOU = "awaiting you"
    """The counterparty has committed to these terms. The deal settles when you commit."""
    AWAITING_COUNTERPARTY = "awaiting counterparty"
    """You have committed to these terms, and your funds are reserved."""
    MISMATCHED = "mismatched"
    """A deal with this name is committed or settled, but with different terms."""
    SETTLED = "settled"
    """All legs have settled."""
    CANCELLED = "cancelled"
    """You or your bank withdrew your side, and the counterparty is not committed."""
    EXPIRED = "expired"
    """The deadline has passed, and no leg has settled."""

    def __bool__(self) -> bool:
        return self is DealState.SETTLED


@dataclass(frozen=True, slots=True)
class PendingDeal:
    """A deal to which one side has committed, read from that side's verified receipt.

    Attributes:
        deal: The committed terms. The ledger stores only the hash of the deal's name, so
            `deal.name` is that hash in hex. You can pass `deal` to `Wallet.commit` unchanged.
        committed: The account that has committed.
        awaiting: The account that has yet to commit.
        outcome: The verified interim outcome of the committed side.
    """

    deal: Deal
    committed: AccountId
    awaiting: AccountId
    outcome: Interim

    __repr__ = format_repr


@dataclass(frozen=True, slots=True)
class DealStatus:
    """The state of a deal. A `DealStatus` is truthy only if the deal has settled.

    Attributes:
        state: The state.
        outcome: The outcome of your latest attempt to commit, or None if there is none.
        differences: For `MISMATCHED`, how your terms differ from the terms on the ledger.
    """

    state: DealState
    outcome: ReceiptOutcome | None
    differences: tuple[str, ...] = ()

    def __bool__(self) -> bool:
        return bool(self.state)

    @property
    def paid(self) -> bool:
        """Whether the deal has settled in full on these terms."""
        return bool(self.state)

    @property
    def reserved(self) -> bool:
        """Whether your funds are reserved for a deal with this name, even with different terms."""
        return self.outcome is not None and self.outcome.reserved

    def __str__(self) -> str:
        return "; ".join((self.state.value, *self.differences))


def find_term_differences(deal: Deal, side: ReceiptOutcome, terms: Terms) -> tuple[str, ...]:
    """Return how a deal's terms differ from those that were signed in an outcome."""
    signed = get_instruction(side)
    if signed is None or signed.counterparty is None:
        return ("the deal's payment id was used for another transaction",)
    differences = deal.differences(deal_from_instruction(signed, terms))
    if not differences and signed.legs != to_wire_legs(deal, terms):
        return ("theirs lists the legs in another order; sort them by payer, payee and asset",)
    return differences


def is_withdrawn(side: ReceiptOutcome | None) -> bool:
    """Return whether the payer or their bank ended a committed side on purpose."""
    reasons = RejectReason.CANCELLED, RejectReason.DENIED, RejectReason.KEYS_REPLACED
    return isinstance(side, Rejected) and side.reason in reasons


def compute_deal_status(
    deal: Deal,
    own_side: ReceiptOutcome | None,
    other_side: Interim | None,
    time_ms: int,
    terms: Terms,
) -> DealStatus:
    """Combine the latest outcomes of both sides as of the ledger time `time_ms`."""
    committed_side = own_side if isinstance(own_side, Settled | Interim) else other_side
    if committed_side is not None:
        if differences := find_term_differences(deal, committed_side, terms):
            return DealStatus(DealState.MISMATCHED, own_side, differences)
        if isinstance(committed_side, Settled):
            return DealStatus(DealState.SETTLED, own_side)
    if time_ms > deal.settle_by_ms:
        state = DealState.CANCELLED if is_withdrawn(own_side) else DealState.EXPIRED
    elif committed_side is None:
        state = DealState.CANCELLED if is_withdrawn(own_side) else DealState.OPEN
    elif committed_side is own_side:
        state = DealState.AWAITING_COUNTERPARTY
    else:
        state = DealState.AWAITING_YOU
    return DealStatus(state, own_side)
