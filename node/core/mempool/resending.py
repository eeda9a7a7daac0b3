"""Selects the long-pending transactions that a validator sends to the leader again, and encodes the
leader's announcement of its own.

Only what was sent to a leader may count against it (`node.core.proposals`). An announcement travels
as a `BodiesResponse` with a label, which release 0.4.0 ignores because it has not requested it.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import chain, islice
from operator import attrgetter
from typing import Final

from tallystick.network.wire.bounds import TRANSACTION_BYTES_MAX
from tallystick.network.wire.frames import Channel
from tallystick.network.wire.ids import NodeId
from tallystick.node.core.effect_collector import Step
from tallystick.node.core.mempool.batch_forwarder import RESEND_COUNT
from tallystick.node.core.mempool.forward_filter import RESERVE_MAX
from tallystick.node.core.mempool.pool import (
    PEER_PENDING_MAX,
    UNKNOWN_BANK,
    Mempool,
    PendingTransaction,
)
from tallystick.node.core.messages import BODY_MESSAGE, BodiesResponse, Forward

RESEND_TRANSACTIONS_MAX: Final = 4 * RESEND_COUNT
"""The most transactions in one resend. With our clients' own, they fit in our quota at a peer."""

RESEND_BYTES_MAX: Final = 1024 * 1024
"""A resend ends with the transaction that reaches this size."""

BACKLOG_LABEL: Final = b"tallystick/backlog/1"
SHORT_ID_BYTES: Final = 8
"""An announcement has this much of each body id, which a leader cannot guess in advance."""


@dataclass(frozen=True, slots=True)
class ResendCoverage:
    """Which of the banks' orderable transactions one resend included."""

    up_to: int
    """The highest arrival number that was due."""
    first_omitted: Mapping[int, int] = field(default_factory=dict)
    """For each bank that had too many, the arrival number of the first one that was left out."""

    def includes(self, bank: int, arrival_number: int) -> bool:
        return arrival_number < self.first_omitted.get(bank, self.up_to + 1)


def select_for_resend(
    queues: Mapping[int, Sequence[PendingTransaction]], up_to: int
) -> tuple[list[PendingTransaction], ResendCoverage]:
    """Select from each bank's oldest transactions up to arrival number `up_to`. Every other place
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
    first_omitted = {item.bank: item.number for item in by_age[::-1] if item.number not in selected}
    return list(selected.values()), ResendCoverage(up_to, first_omitted)


def announce_backlog(pool: Mempool, validator_count: int, peer: NodeId, step: Step) -> None:
    """Send a follower the short ids of the pending transactions."""
    ids = islice(pool, validator_count * (PEER_PENDING_MAX + RESERVE_MAX))
    chunks = _split(b"".join([key[:SHORT_ID_BYTES] for key in ids]), TRANSACTION_BYTES_MAX)
    step.send(Channel.BODIES, BODY_MESSAGE.encode(BodiesResponse((BACKLOG_LABEL, *chunks))), peer)


def read_backlog(data: bytes, validator_count: int) -> Iterator[bytes]:
    """Yield the announced short ids, but no more than an honest mempool holds."""
    return islice(_split(data, SHORT_ID_BYTES), validator_count * (PEER_PENDING_MAX + RESERVE_MAX))


def _split(data: bytes, size: int) -> Iterator[bytes]:
    return (data[start : start + size] for start in range(0, len(data), size))


def forward_transactions(
    transactions: Sequence[PendingTransaction], peer: NodeId, step: Step
) -> None:
    """Send pending transactions to a validator, without asking for an acknowledgement."""
    for start in range(0, len(transactions), RESEND_COUNT):
        raws = tuple([pending.body.raw for pending in transactions[start : start + RESEND_COUNT]])
        step.send(Channel.BODIES, BODY_MESSAGE.encode(Forward(raws, sign=False)), peer)
