"""The transaction types of protocol level 5: multi-leg and reserved payments, and redemption."""

from enum import IntEnum, IntFlag
from typing import Annotated

from msgspec import Meta, Struct

from tallystick.network.wire import bounds
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.transactions.envelope import (
    NO_ACCOUNT,
    Amount,
    AssetCode,
    Bytes20,
    Bytes32,
    Envelope,
    TimeMs,
    Witnesses,
    find_asset_code_error,
    get_single_debit,
)


class Leg(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, gc=False):
    """One movement of money within an instruction."""

    debtor: Bytes20
    creditor: Bytes20
    asset: AssetCode
    amount_minor: Amount


class InstructionOption(IntFlag):
    """How an instruction with one debtor and no capturer may wait."""

    MAY_HOLD = 1
    """It can be held for manual review until `settle_by_ms`."""
    MAY_QUEUE = 2
    """From level 6: it can wait for funds in its bank's queue until `settle_by_ms`."""
    FOR_CUSTOMER = 4
    """From level 6: a bank pays on behalf of a customer, so the customer cut-off applies."""


class Instruction(Envelope, frozen=True, tag=18):
    """A payment of up to 16 legs that all settle or all fail.

    | Use | Form | Settles |
    |---|---|---|
    | split | the sender is the only debtor | immediately |
    | authorization | one leg and a `capturer` | when the capturer captures it |
    | deal | two debtors, one of them the sender | when both have sent the same terms |

    Every party can see all legs.
    """

    legs: Annotated[tuple[Leg, ...], Meta(min_length=1, max_length=bounds.LEGS_MAX)]
    settle_by_ms: TimeMs = 0
    """The latest block time at which it can settle. 0, for none, only if it cannot be pending."""
    request: Bytes32 = ZERO
    """A commitment to the payment request, or zeros. For a deal, the hash of its name."""
    capturer: Bytes20 = NO_ACCOUNT
    options: Annotated[int, Meta(ge=0, lt=8)] = 0
    """A combination of `InstructionOption` values."""
    priority: Annotated[int, Meta(ge=0, le=2)] = 0
    earliest_ms: TimeMs = 0
    """From level 6: the earliest block time at which a queued payment can settle, or 0."""
    witnesses: Witnesses = ()

    can_be_pending = True

    @property
    def is_authorization(self) -> bool:
        return self.capturer != NO_ACCOUNT

    @property
    def counterparty(self) -> bytes | None:
        return next((leg.debtor for leg in self.legs if leg.debtor != self.account), None)

    @property
    def own_legs(self) -> tuple[Leg, ...]:
        """The legs that the sender pays."""
        return tuple(leg for leg in self.legs if leg.debtor == self.account)

    @property
    def sender_leg_amounts(self) -> tuple[int, ...]:
        """The amount of each leg if the sender pays it, and 0 for the counterparty's legs."""
        return tuple(leg.amount_minor if leg.debtor == self.account else 0 for leg in self.legs)

    def totals_by_asset(self) -> dict[str, int]:
        totals: dict[str, int] = {}
        for leg in self.own_legs:
            totals[leg.asset] = totals.get(leg.asset, 0) + leg.amount_minor
        return dict(sorted(totals.items()))

    def find_field_error(self) -> str | None:
        legs = self.legs
        debtors = {leg.debtor for leg in legs}
        if self.account not in debtors or len(debtors) > 2:
            return "the sender must pay at least one leg, and at most one other account can pay"
        if len({(leg.creditor, leg.asset) for leg in legs}) < len(legs):
            return "a payee appears twice for one asset; combine those legs"
        if max(self.totals_by_asset().values()) > bounds.AMOUNT_MINOR_MAX:
            return "the legs of one asset add up to more than the largest amount"
        is_deal = len(debtors) == 2
        if self.is_authorization and len(legs) > 1:
            return "an authorization must have exactly one leg"
        if self.capturer == self.account:
            return "the payer cannot be the capturer of its own authorization"
        if is_deal and self.request == ZERO:
            return "a deal must have a name"
        return _find_pending_options_error(self, reserves_funds=is_deal or self.is_authorization)


class ResolveAction(IntEnum):
    """What a `Resolve` does to a pending instruction."""

    RELEASE = 1
    """A reviewer of the payer's bank releases an instruction that is held for review."""
    DENY = 2
    """A reviewer of the payer's bank ends any pending instruction. From level 7, the freeze
    authority can end an instruction or a held `Payment` that reserves funds under its order.
    """
    CANCEL = 3
    """The payer ends its instruction. An authorization can be cancelled only after it expires."""
    CAPTURE = 4
    """The capturer takes all or part of an authorization. The rest returns to the payer."""
    VOID = 5
    """The capturer ends an authorization without taking anything."""


class Resolve(Envelope, frozen=True, tag=19):
    """A transaction that ends a pending instruction, which gets a separate outcome."""

    payer: Bytes20
    payment_id: Bytes32
    payment: Bytes32
    """The digest of the instruction."""
    action: Annotated[int, Meta(ge=1, le=5)]
    """A `ResolveAction` value."""
    asset: AssetCode
    """The asset of the payer's first leg."""
    amount_minor: Amount
    """The amount to capture. For other actions the payer's total in `asset`, which is repeated so
    that a signing device can display it.
    """
    witnesses: Witnesses = ()

    find_field_error = find_asset_code_error

    @property
    def affected_accounts(self) -> tuple[bytes, ...]:
        return (self.payer,)


class Redeem(Envelope, frozen=True, tag=20):
    """A transaction in which an issuer destroys units of its own asset that it holds."""

    asset: AssetCode
    amount_minor: Amount
    witnesses: Witnesses = ()

    find_field_error = find_asset_code_error
    totals_by_asset = get_single_debit


def _find_pending_options_error(instruction: Instruction, reserves_funds: bool) -> str | None:
    options = instruction.options
    settle_by_ms = instruction.settle_by_ms
    may_queue = options & InstructionOption.MAY_QUEUE
    if reserves_funds and options:
        return "an authorization or deal cannot also be held for review or queued"
    if may_queue and len(instruction.legs) > 1:
        return "a payment that may be queued must have exactly one leg"
    if instruction.earliest_ms and not (may_queue and instruction.earliest_ms <= settle_by_ms):
        return "earliest_ms requires a payment that may be queued, and must not exceed settle_by_ms"
    if not settle_by_ms and (reserves_funds or may_queue or options & InstructionOption.MAY_HOLD):
        return "an instruction that can be pending must have a settle_by_ms"
    if settle_by_ms > instruction.valid_until_ms + bounds.PENDING_MS_MAX:
        return "settle_by_ms must be at most 30 days after valid_until_ms"
    return None
