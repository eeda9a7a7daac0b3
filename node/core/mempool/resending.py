"""Selects the long-pending transactions that a validator sends to the leader again."""

from collections.abc import Mapping, Sequence
from itertools import chain
from operator import attrgetter
from typing import Final

from tallystick.network.wire.frames import Channel
from tallystick.network.wire.ids import NodeId
from tallystick.node.core.effect_collector import Step
from tallystick.node.core.mempool.batch_forwarder import RESEND_COUNT
from tallystick.node.core.mempool.pool import (
    UNKNOWN_BANK,
    PendingTransaction,
)
from tallystick.node.core.messages import BODY_MESSAGE, Forward

RESEND_TRANSACTIONS_MAX: Final = 4 * RESEND_COUNT
"""The most transactions in one resend. With our clients' own, they fit in our quota at a peer."""

RESEND_BYTES_MAX: Final = 1024 * 1024
"""A resend ends with the transaction that reaches this size."""


def select_for_resend(
    queues: Mapping[int, Sequence[PendingTransaction]],
) -> list[PendingTransaction]:
    """Select from each bank's queue, which starts with its oldest transaction. Every other place
    goes to the banks in turn, so that one backlog shuts out no bank, and the rest by age, so that
    many banks hold up no backlog. Transactions of no bank come last, and fill at most one frame.
    """
    banks = {bank: queue for bank, queue in queues.items() if bank != UNKNOWN_BANK}
    turns = sorted(chain(*map(enumerate, banks.values())), key=lambda turn: turn[0])
    by_age = sorted(chain(*banks.values()), key=attrgetter("number"))
    pairs = zip((pending for _, pending in turns), by_age, strict=True)
    selected: dict[int, PendingTransaction] = {}
    size = 0
    for pending in chain(chain.from_iterable(pairs), queues.get(UNKNOWN_BANK, ())[:RESEND_COUNT]):
        if len(selected) >= RESEND_TRANSACTIONS_MAX or size >= RESEND_BYTES_MAX:
            break
        size += 0 if pending.number in selected else len(pending.body.raw)
        selected[pending.number] = pending
    return list(selected.values())


def forward_transactions(
    transactions: Sequence[PendingTransaction], peer: NodeId, step: Step
) -> None:
    """Send pending transactions to a validator, without asking for an acknowledgement."""
    for start in range(0, len(transactions), RESEND_COUNT):
        raws = tuple([pending.body.raw for pending in transactions[start : start + RESEND_COUNT]])
        step.send(Channel.BODIES, BODY_MESSAGE.encode(Forward(raws, sign=False)), peer)
