"""Names the events in the life of an authorization or a deal.

The books service reports these events to every party, and the wallet derives the same names from
receipts. Holds for review and queued payments have no events, because they are confidential.
"""

from typing import Final, Literal, TypeAlias

from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.bounds import LEGS_MAX
from tallystick.network.wire.transactions import Instruction, all_parties

PendingEventType: TypeAlias = Literal[
    "authorization.created",
    "authorization.captured",
    "authorization.voided",
    "authorization.expired",
    "deal.proposed",
    "deal.settled",
    "deal.cancelled",
    "deal.expired",
]

FIRST_EVENT_NUMBER: Final = 2 * LEGS_MAX
"""Lower numbers at a ledger position belong to history entries: two for each leg."""
EVENT_NUMBER_MAX: Final = 99
"""Exceeds the number of every entry and event at a ledger position."""

_TYPES: Final[dict[int, tuple[PendingEventType, PendingEventType]]] = {
    Status.HELD: ("authorization.created", "deal.proposed"),
    Status.SETTLED: ("authorization.captured", "deal.settled"),
    Status.REJECTED: ("authorization.voided", "deal.cancelled"),
    Status.EXPIRED: ("authorization.expired", "deal.expired"),
}


def event_type(instruction: Instruction, status: int) -> PendingEventType | None:
    """Return the event type for an outcome of an instruction that has reserved funds.

    Returns None if the instruction is not an authorization or a deal, or the status is unknown.
    """
    if status not in _TYPES:
        return None
    for_authorization, for_deal = _TYPES[status]
    if instruction.is_authorization:
        return for_authorization
    return None if instruction.counterparty is None else for_deal


def event_number(instruction: Instruction, account: bytes) -> int:
    """Return the number that distinguishes a party's event from the others at its position."""
    return FIRST_EVENT_NUMBER + all_parties(instruction).index(account)
