"""The table of payment histories: what the payer orders, what happens next, and what is true then.

All amounts are in minor units. Expected values are written out here, and never computed by the
code under test.
"""

from dataclasses import dataclass, replace
from typing import Literal, NamedTuple

ASSET = "USD"
LIMITS = {"one_payment": "100.00", "in_24_hours": "1000.00", "review_limit": "5000.00"}
"""A payment above `one_payment` is held if it may wait, up to `review_limit`."""

ROWS_TIER = 2
_SENT = {"asset": ASSET, "tier": ROWS_TIER, "measure": "amount sent", "per": "payment"}
POLICY = {
    "limit": [
        {"asset": ASSET, "tier": 1, **LIMITS},
        {"asset": ASSET, "tier": ROWS_TIER, "one_payment": "9000.00", "in_24_hours": "9000.00"},
    ],
    "rule": [
        {**_SENT, "threshold": "200.00", "action": "hold"},
        {**_SENT, "per": "month", "threshold": "3000.00", "action": "reject", "visible": True},
    ],
}
"""Tier 1 has plain limits. `ROWS_TIER` has a hidden row and a visible one."""

Kind = Literal["payment", "authorization", "deal", "queue", "redemption", "seizure"]
Action = Literal[
    "release",
    "deny",
    "cancel",
    "expire",
    "freeze payer",
    "restrict payee",
    "block funds",
    "appoint settlement account",
    "capture",
    "void",
    "match",
    "fund",
    "offset",
]


@dataclass(frozen=True)
class Order:
    """What the payer signs or, for a seizure, its bank."""

    amounts: tuple[int, ...]
    """One for each payee. A redemption has one amount and no payee."""
    may_wait: bool = False
    valid_for_s: int | None = None
    """For how long it can be pending."""
    is_overdue: bool = False
    """Its settlement deadline has passed when it is ordered."""
    kind: Kind = "payment"
    in_return: int = 0
    """What the payee pays the payer: in a deal, or in a queued payment that offsets this one."""

    @property
    def features(self) -> set[str]:
        """What an interface must support to send this order."""
        required = {
            "hold": self.may_wait,
            "deadline": self.is_overdue,
            "split": len(self.amounts) > 1,
            "short authorization": self.kind == "authorization" and self.valid_for_s,
            self.kind: self.kind != "payment",
        }
        return {name for name, is_used in required.items() if is_used}


class Step(NamedTuple):
    """One entry that a payment makes in one account."""

    status: str
    reason: str | None
    amount: int
    moved: int = 0
    """The change of the available balance."""
    booked: int = 0
    """The change of the booked balance, which includes reserved funds."""
    netted: int = 0
    """Later credits of the same netting pass, which this entry's balance already includes."""


@dataclass(frozen=True)
class History:
    """One row. Apart from credits, the payer's first step is the response to the order, and the
    last is the outcome. A split has a step for each leg.
    """

    name: str
    order: Order
    actions: tuple[Action, ...]
    payer: tuple[Step, ...]
    payees: tuple[tuple[Step, ...], ...] = ((),)
    funds: int = 10_000_00
    """The payer's opening balance."""
    payee_funds: int = 0
    tier: int = 1
    """The payer's tier."""
    before: tuple[Action, ...] = ()
    """The actions that precede the order."""
    if_payee_bank_is_first: tuple[tuple[Step, ...], tuple[Step, ...]] | None = None
    """The payer's and the payee's steps if the payee's bank has the lower id. A netting pass lists
    its payments in the order of their banks.
    """

    def order_by_bank(self, payer_bank: int, payee_bank: int) -> "History":
        """Return the row for a network on which the banks have these ids."""
        if self.if_payee_bank_is_first is None or payer_bank < payee_bank:
            return self
        payer, payee = self.if_payee_bank_is_first
        return replace(self, payer=payer, payees=(payee,))


def held_step(amount: int, reason: str = "A_PERSON_DECIDES") -> Step:
    return Step("held", reason, amount, moved=-amount)


def authorized_step(amount: int) -> Step:
    return held_step(amount, "AWAITING_CAPTURE")


def queued_step(amount: int) -> Step:
    return Step("queued", "INSUFFICIENT_FUNDS", amount)


def paid_step(amount: int) -> Step:
    return Step("settled", None, amount, moved=-amount, booked=-amount)


def paid_from_reserve_step(amount: int, returned: int = 0) -> Step:
    return Step("settled", None, amount, moved=returned, booked=-amount)


def received_steps(amount: int) -> tuple[Step, ...]:
    return (Step("settled", None, amount, moved=amount, booked=amount),)


HISTORIES = (
    History(
        "settled",
        Order((12_50,)),
        actions=(),
        payer=(Step("settled", None, 12_50, moved=-12_50, booked=-12_50),),
        payees=(received_steps(12_50),),
    ),
    History(
        "settled without a hold",
        Order((13_75,), may_wait=True),
        actions=(),
        payer=(Step("settled", None, 13_75, moved=-13_75, booked=-13_75),),
        payees=(received_steps(13_75),),
    ),
    History(
        "rejected for insufficient funds",
        Order((20_01,)),
        actions=(),
        payer=(Step("rejected", "INSUFFICIENT_FUNDS", 20_01),),
        funds=20_00,
    ),
    History(
        "rejected by a limit",
        Order((6_000_00,)),
        actions=(),
        payer=(Step("rejected", "CAP_PER_PAYMENT", 6_000_00),),
    ),
    History(
        "expired",
        Order((30_03,), is_overdue=True),
        actions=(),
        payer=(Step("expired", "SETTLE_BY_PASSED", 30_03),),
    ),
    History(
        "still held",
        Order((400_04,), may_wait=True),
        actions=(),
        payer=(held_step(400_04),),
    ),
    History(
        "held and released",
        Order((500_05,), may_wait=True),
        actions=("release",),
        payer=(held_step(500_05), Step("settled", None, 500_05, booked=-500_05)),
        payees=(received_steps(500_05),),
    ),
    History(
        "held and denied",
        Order((600_06,), may_wait=True),
        actions=("deny",),
        payer=(held_step(600_06), Step("rejected", "DENIED", 600_06, moved=600_06)),
    ),
    History(
        "held and cancelled",
        Order((700_07,), may_wait=True),
        actions=("cancel",),
        payer=(held_step(700_07), Step("rejected", "CANCELLED", 700_07, moved=700_07)),
    ),
    History(
        "held and expired",
        # Long enough to be ordered on a busy machine. It passes while the other rows are played.
        Order((800_08,), may_wait=True, valid_for_s=30),
        actions=("expire",),
        payer=(held_step(800_08), Step("expired", "NOBODY_DECIDED", 800_08, moved=800_08)),
    ),
    History(
        "split",
        Order((61_00, 7_09)),
        actions=(),
        payer=(paid_step(61_00), paid_step(7_09)),
        payees=(received_steps(61_00), received_steps(7_09)),
    ),
    History(
        "captured in part",
        Order((90_10,), kind="authorization"),
        actions=("capture",),
        payer=(authorized_step(90_10), paid_from_reserve_step(65_00, returned=25_10)),
        payees=(received_steps(65_00),),
    ),
    History(
        "queued and settled",
        Order((50_11,), kind="queue"),
        before=("appoint settlement account",),
        actions=("fund",),
        funds=10_00,
        payer=(queued_step(50_11), *received_steps(50_11), paid_step(50_11)),
        payees=(received_steps(50_11),),
    ),
)
"""The histories of the default run."""

CONTROL_HISTORIES = (
    History(
        "declined for review",
        Order((210_12,)),
        tier=ROWS_TIER,
        actions=(),
        payer=(Step("rejected", "DECLINED", 210_12),),
    ),
    History(
        "over a visible limit",
        Order((3_000_01,)),
        tier=ROWS_TIER,
        actions=(),
        payer=(Step("rejected", "LIMIT_EXCEEDED", 3_000_01),),
    ),
    History(
        "frozen payer",
        Order((14_14,)),
        before=("freeze payer",),
        actions=(),
        payer=(Step("rejected", "DECLINED", 14_14),),
    ),
    History(
        "restricted payee",
        Order((15_15,)),
        before=("restrict payee",),
        actions=(),
        payer=(Step("rejected", "DECLINED", 15_15),),
    ),
    History(
        "held by a row and released",
        Order((216_16,), may_wait=True),
        tier=ROWS_TIER,
        actions=("release",),
        payer=(held_step(216_16), paid_from_reserve_step(216_16)),
        payees=(received_steps(216_16),),
    ),
    History(
        "held by a row and denied",
        Order((217_17,), may_wait=True),
        tier=ROWS_TIER,
        actions=("deny",),
        payer=(held_step(217_17), Step("rejected", "DENIED", 217_17, moved=217_17)),
    ),
    History(
        "declined at release",
        Order((218_18,), may_wait=True),
        tier=ROWS_TIER,
        actions=("freeze payer", "release"),
        payer=(held_step(218_18), Step("rejected", "DECLINED", 218_18, moved=218_18)),
    ),
    History(
        "seized",
        Order((919_19,), kind="seizure"),
        before=("block funds",),
        actions=(),
        payer=(paid_step(919_19),),
        payees=(received_steps(919_19),),
    ),
)

INSTRUCTION_HISTORIES = (
    History(
        "split held and released",
        Order((150_00, 70_20), may_wait=True),
        tier=ROWS_TIER,
        actions=("release",),
        payer=(
            held_step(150_00),
            held_step(70_20),
            paid_from_reserve_step(150_00),
            paid_from_reserve_step(70_20),
        ),
        payees=(received_steps(150_00), received_steps(70_20)),
    ),
    History(
        "split without funds",
        Order((15_00, 6_21)),
        funds=20_00,
        actions=(),
        payer=tuple(Step("rejected", "INSUFFICIENT_FUNDS", each) for each in (15_00, 6_21)),
        payees=((), ()),
    ),
    History(
        "still authorized",
        Order((22_22,), kind="authorization"),
        actions=(),
        payer=(authorized_step(22_22),),
    ),
    History(
        "captured in full",
        Order((23_23,), kind="authorization"),
        actions=("capture",),
        payer=(authorized_step(23_23), paid_from_reserve_step(23_23)),
        payees=(received_steps(23_23),),
    ),
    History(
        "voided",
        Order((24_24,), kind="authorization"),
        actions=("void",),
        payer=(authorized_step(24_24), Step("rejected", "VOIDED", 24_24, moved=24_24)),
    ),
    History(
        "authorization expired",
        Order((25_25,), kind="authorization", valid_for_s=12),
        actions=("expire",),
        payer=(
            authorized_step(25_25),
            Step("expired", "AUTHORIZATION_EXPIRED", 25_25, moved=25_25),
        ),
    ),
    History(
        "deal settled",
        # Both legs are in one asset, so that every reader sees both sides in each account.
        Order((46_26,), kind="deal", in_return=15_00),
        payee_funds=20_00,
        actions=("match",),
        payer=(
            held_step(46_26, "AWAITING_COUNTERPARTY"),
            *received_steps(15_00),
            paid_from_reserve_step(46_26),
        ),
        payees=((paid_step(15_00), *received_steps(46_26)),),
    ),
    History(
        "deal unmatched",
        Order((47_27,), kind="deal", in_return=15_00, valid_for_s=12),
        actions=("expire",),
        payer=(
            held_step(47_27, "AWAITING_COUNTERPARTY"),
            Step("expired", "UNMATCHED", 47_27, moved=47_27),
        ),
    ),
    History(
        "redeemed",
        Order((28_28,), kind="redemption"),
        actions=(),
        payer=(paid_step(28_28),),
        payees=(),
    ),
)

QUEUE_HISTORIES = (
    History(
        "still queued",
        Order((29_29,), kind="queue"),
        before=("appoint settlement account",),
        funds=10_00,
        actions=(),
        payer=(queued_step(29_29),),
    ),
    History(
        "netted",
        Order((50_30,), kind="queue", in_return=45_00),
        before=("appoint settlement account",),
        funds=10_00,
        actions=("offset",),
        payer=(queued_step(50_30), paid_step(50_30)._replace(netted=45_00), *received_steps(45_00)),
        payees=((queued_step(45_00), *received_steps(50_30), paid_step(45_00)),),
        if_payee_bank_is_first=(
            (queued_step(50_30), *received_steps(45_00), paid_step(50_30)),
            (queued_step(45_00), paid_step(45_00)._replace(netted=50_30), *received_steps(50_30)),
        ),
    ),
    History(
        "revoked",
        Order((31_31,), kind="queue"),
        before=("appoint settlement account",),
        funds=10_00,
        actions=("cancel",),
        payer=(queued_step(31_31), Step("rejected", "REVOKED", 31_31)),
    ),
    History(
        "queued and expired",
        Order((32_32,), kind="queue", valid_for_s=12),
        before=("appoint settlement account",),
        funds=10_00,
        actions=("expire",),
        payer=(queued_step(32_32), Step("expired", "NOT_FUNDED", 32_32)),
    ),
)

SLOW_HISTORIES = (*CONTROL_HISTORIES, *INSTRUCTION_HISTORIES, *QUEUE_HISTORIES)
