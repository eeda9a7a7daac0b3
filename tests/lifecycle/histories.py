"""The table of payment histories: what the payer orders, what happens next, and what is true then.

All amounts are in minor units. Expected values are written out here, and never computed by the
code under test.
"""

from dataclasses import dataclass
from typing import Literal, NamedTuple

ASSET = "EUR"
LIMITS = {"one_payment": "100.00", "in_24_hours": "1000.00", "people_decide": "5000.00"}
"""A payment above `one_payment` is held if it may wait, up to `people_decide`."""

Action = Literal["release", "deny", "cancel", "expire"]


@dataclass(frozen=True)
class Order:
    """What the payer signs."""

    amounts: tuple[int, ...]
    """One for each payee."""
    may_wait: bool = False
    valid_for_s: int | None = None
    is_overdue: bool = False
    """Its settlement deadline has passed when it is ordered."""

    @property
    def features(self) -> set[str]:
        """What an interface must support to send this order."""
        used = {"hold": self.may_wait, "deadline": self.is_overdue, "split": len(self.amounts) > 1}
        return {name for name, is_used in used.items() if is_used}


class Step(NamedTuple):
    """One entry that a payment makes in one account."""

    status: str
    reason: str | None
    amount: int
    moved: int = 0
    """The change of the available balance."""
    booked: int = 0
    """The change of the booked balance, which includes reserved funds."""


@dataclass(frozen=True)
class History:
    """One row. The payer's first step is the response to the order; the last is the outcome."""

    name: str
    order: Order
    actions: tuple[Action, ...]
    payer: tuple[Step, ...]
    payees: tuple[tuple[Step, ...], ...] = ((),)
    funds: int = 10_000_00
    """The payer's opening balance."""


def held(amount: int) -> Step:
    return Step("held", "A_PERSON_DECIDES", amount, moved=-amount)


def received(amount: int) -> tuple[Step, ...]:
    return (Step("settled", None, amount, moved=amount, booked=amount),)


HISTORIES = (
    History(
        "settled",
        Order((12_50,)),
        actions=(),
        payer=(Step("settled", None, 12_50, moved=-12_50, booked=-12_50),),
        payees=(received(12_50),),
    ),
    History(
        "settled without a hold",
        Order((13_75,), may_wait=True),
        actions=(),
        payer=(Step("settled", None, 13_75, moved=-13_75, booked=-13_75),),
        payees=(received(13_75),),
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
        payer=(held(400_04),),
    ),
    History(
        "held and released",
        Order((500_05,), may_wait=True),
        actions=("release",),
        payer=(held(500_05), Step("settled", None, 500_05, booked=-500_05)),
        payees=(received(500_05),),
    ),
    History(
        "held and denied",
        Order((600_06,), may_wait=True),
        actions=("deny",),
        payer=(held(600_06), Step("rejected", "DENIED", 600_06, moved=600_06)),
    ),
    History(
        "held and cancelled",
        Order((700_07,), may_wait=True),
        actions=("cancel",),
        payer=(held(700_07), Step("rejected", "CANCELLED", 700_07, moved=700_07)),
    ),
    History(
        "held and expired",
        # Long enough to be ordered on a busy machine. It passes while the other rows are played.
        Order((800_08,), may_wait=True, valid_for_s=12),
        actions=("expire",),
        payer=(held(800_08), Step("expired", "NOBODY_DECIDED", 800_08, moved=800_08)),
    ),
)
