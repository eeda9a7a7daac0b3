"""Checks whether a transaction that was refused for lack of capacity is already final or pending.

A client told that a settled payment was refused might pay again with a new id. Transactions refused
by a rate limit or an overloaded node are therefore looked up in the certified ledger first. This
module limits the time spent on those lookups.
"""

from collections.abc import Sequence
from typing import Final

from tallystick.network.wire import bounds as wire_bounds
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.codec import TRANSACTION
from tallystick.node.api.cpu_throttle import CpuThrottle
from tallystick.node.api.dependencies import ApiParts
from tallystick.node.core.effects import Answer
from tallystick.server.auth.tokens import Principal

TEMPORARY_REASONS: Final = frozenset(
    {RejectReason.OVERLOADED, RejectReason.QUOTA_SPENT, RejectReason.NOT_READY}
)
"""Temporary refusal reasons, which say nothing about the transaction itself."""

LOOKUP_BATCH: Final = 64
"""Number of transactions looked up per event loop iteration, about 0.3 ms of work."""


async def resolve_duplicates(
    parts: ApiParts,
    turns: CpuThrottle,
    principal: Principal,
    raws: Sequence[bytes],
    answers: Sequence[Answer],
) -> tuple[Answer, ...]:
    """Correct the results of transactions that were refused for lack of capacity but had already
    been submitted earlier. Each gets its actual state, such as final or pending.

    Returns all results, in order. Lookups are rate limited per principal. Beyond that limit the
    refusal is kept, and it applies only to this request.
    """
    told = list(answers)
    open_ = [index for index, answer in enumerate(answers) if answer.reason in TEMPORARY_REASONS]
    looks = parts.quotas.take_lookups(principal.name, len(open_))
    for first in range(0, looks, LOOKUP_BATCH):
        async with turns.turn():
            for index in open_[first : min(first + LOOKUP_BATCH, looks)]:
                told[index] = _known_state(parts, principal, raws[index], answers[index])
    return tuple(told)


def _known_state(parts: ApiParts, principal: Principal, raw: bytes, refused: Answer) -> Answer:
    if len(raw) > wire_bounds.TRANSACTION_BYTES_MAX:
        return refused
    try:
        transaction = TRANSACTION.decode(raw)
    except Refused:
        return refused
    reader, body_id = parts.node.reader, refused.body_id
    record = reader.account(transaction.account)
    if record is None:
        return refused  # an unknown account has no earlier payments
    if principal.participant not in (None, record.participant):
        # Do not reveal whether the id has been used.
        return Answer("refused", body_id, RejectReason.FOREIGN_ACCOUNT)
    place = reader.locate(transaction.account, transaction.id)
    if place is not None:
        ours = (
            transaction.chain == parts.network.chain
            and parts.network.digest(transaction) == place.digest
        )
        return Answer("final", body_id, height=place.height, index=place.index) if ours else refused
    # A transaction with this id is pending. It may or may not be this one, and "pending" covers
    # both.
    return (
        Answer("pending", body_id) if parts.waits(transaction.account, transaction.id) else refused
    )
