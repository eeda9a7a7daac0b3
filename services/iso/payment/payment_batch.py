"""The state of each payment during one pass of the processor.

The store and the ledger keep everything that must last, so each pass starts again at `LOOKED_UP`.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Final

from tallystick.common.errors import invariant
from tallystick.services.database.store.approvals import StoredApproval
from tallystick.services.iso.payment.ledger_status import ResolvedPayment
from tallystick.services.iso.payment.payment_routes import PaymentWithRow
from tallystick.services.iso.payment.step_plan import Obstructed
from tallystick.services.iso.status.lookups import Lookup


class PaymentState(Enum):
    """What a payment needs next."""

    LOOKED_UP = auto()
    """The lookup of its id is known, and its step is not."""
    OUTDATED = auto()
    """It was signed with a key that the gateway no longer uses."""
    PAYABLE = auto()
    """Its id is unused, and nothing has stopped it so far."""
    ROUTED = auto()
    """It has a payee's account and terms. Its message is delivered, and then it is signed."""
    SIGNED = auto()
    """The store has its transaction from an earlier pass, which is submitted again."""
    STOPPED = auto()
    """It has an obstacle. If that is final, a marker uses up its id before it is answered."""
    ANSWERED = auto()
    """It has its status for this pass."""


TRANSITIONS: Final = {
    PaymentState.LOOKED_UP: {
        PaymentState.OUTDATED,
        PaymentState.PAYABLE,
        PaymentState.SIGNED,
        PaymentState.STOPPED,
        PaymentState.ANSWERED,
    },
    PaymentState.OUTDATED: {PaymentState.LOOKED_UP},
    PaymentState.PAYABLE: {PaymentState.ROUTED, PaymentState.STOPPED},
    PaymentState.ROUTED: {PaymentState.ANSWERED},
}
"""From `ROUTED`, `SIGNED` and `STOPPED`, concurrent jobs take a payment to its status."""


@dataclass(slots=True)
class PaymentBatch:
    """Payments that are processed together, and what has been read about them."""

    lookup_ms: int
    """Deadlines count from before the lookup, so the ledger still reserves any id used since."""
    lookups: dict[bytes, Lookup]
    approvals: Mapping[bytes, StoredApproval]
    routes: Mapping[int, ResolvedPayment]
    obstructed: list[Obstructed] = field(default_factory=list)
    """The `STOPPED` payments, each with its obstacle."""
    _entries: dict[int, tuple[PaymentWithRow, PaymentState]] = field(default_factory=dict)

    def add(self, payments: Iterable[PaymentWithRow]) -> None:
        """Add payments whose ids `lookups` has."""
        self._entries |= {item[0].number: (item, PaymentState.LOOKED_UP) for item in payments}

    def select(self, *states: PaymentState) -> list[PaymentWithRow]:
        """Return the payments in these states, in the order in which they were added."""
        return [payment for payment, state in self._entries.values() if state in states]

    def move(self, payments: Iterable[PaymentWithRow], state: PaymentState) -> None:
        """Change the state of payments. Their rows replace the earlier ones."""
        for payment in payments:
            _, current = self._entries[payment[0].number]
            is_allowed = state in TRANSITIONS.get(current, ())
            invariant(is_allowed, "a payment skips a state", old=current.name, new=state.name)
            self._entries[payment[0].number] = payment, state

    def stop(self, obstructed: Sequence[Obstructed]) -> None:
        """Record the obstacles of payments."""
        self.move((payment for payment, _ in obstructed), PaymentState.STOPPED)
        self.obstructed += obstructed
