"""Looks up transactions that a node had no room for: an earlier copy may be final, or may be waiting.

A client that is told "refused" about a payment that has settled would pay again under another id. So whatever a
quota or a full node keeps from the core is first looked up on the certified ledger. Decided here: how much time
these look-ups may take. Not here: how much room there is (`server.ratelimit.quotas`, the core).
"""

from collections.abc import Sequence
from typing import Final

from tallystick.network.wire import bounds as wire_bounds
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.codec import TRANSACTION
from tallystick.node.api.cpu_throttle import Turns
from tallystick.node.api.dependencies import ApiParts
from tallystick.node.core.effects import Answer
from tallystick.server.auth.tokens import Principal

LATER: Final = frozenset(
    {RejectReason.OVERLOADED, RejectReason.QUOTA_SPENT, RejectReason.NOT_READY}
)
"""Reasons that concern only this moment, not the transaction."""

LOOKS_AT_ONCE: Final = 64
"""Transactions looked up in one turn of the loop: about 0.3 ms."""


async def with_what_stands(
    parts: ApiParts,
    turns: Turns,
    principal: Principal,
    raws: Sequence[bytes],
    answers: Sequence[Answer],
) -> tuple[Answer, ...]:
    """Return `answers`, with each refusal for lack of room replaced by the transaction's state, if the ledger or this
    node knows it.

    Each principal has a quota of look-ups. Beyond it the refusal remains, which concerns this request alone.
    """
    told = list(answers)
    open_ = [index for index, answer in enumerate(answers) if answer.reason in LATER]
    looks = parts.quotas.take_looks(principal.name, len(open_))
    for first in range(0, looks, LOOKS_AT_ONCE):
        async with turns.turn():
            for index in open_[first : min(first + LOOKS_AT_ONCE, looks)]:
                told[index] = _standing(parts, principal, raws[index], answers[index])
    return tuple(told)


def _standing(parts: ApiParts, principal: Principal, raw: bytes, refused: Answer) -> Answer:
    if len(raw) > wire_bounds.TRANSACTION_BYTES_MAX:
        return refused
    try:
        transaction = TRANSACTION.decode(raw)
    except Refused:
        return refused
    reader, body_id = parts.node.reader, refused.body_id
    record = reader.account(transaction.account)
    if record is None:
        return refused  # no such account, no earlier payment
    if principal.participant not in (None, record.participant):
        # The same answer for used and unused ids.
        return Answer("refused", body_id, RejectReason.FOREIGN_ACCOUNT)
    place = reader.locate(transaction.account, transaction.id)
    if place is not None:
        ours = (
            transaction.chain == parts.network.chain
            and parts.network.digest(transaction) == place.digest
        )
        return Answer("final", body_id, height=place.height, index=place.index) if ours else refused
    # A transaction waits under this id, perhaps these very bytes: "pending" leaves that open.
    return (
        Answer("pending", body_id) if parts.waits(transaction.account, transaction.id) else refused
    )
