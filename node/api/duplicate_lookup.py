"""Checks whether a transaction that was refused for lack of capacity is already final or pending.

A client told that a settled payment was refused might pay again with a new id. Transactions refused
by a rate limit or an overloaded node are therefore looked up in the certified ledger first. This
module limits the time spent on those lookups. It also keeps a receipt lookup from reporting the
retry of an old id as not found.
"""

from collections.abc import Sequence
from typing import Final

from tallystick.network.wire import bounds as wire_bounds
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.codec import TRANSACTION
from tallystick.node.api.dependencies import ApiDependencies
from tallystick.node.core.effects import Answer
from tallystick.node.runtime.scheduler import end_step
from tallystick.server.auth.tokens import Principal

TEMPORARY_REASONS: Final = frozenset(
    {RejectReason.OVERLOADED, RejectReason.QUOTA_SPENT, RejectReason.NOT_READY}
)
"""Temporary refusal reasons, which say nothing about the transaction itself."""

LOOKUP_BATCH: Final = 64
"""Number of transactions looked up in one turn, about 0.3 ms of work."""


async def resolve_duplicates(
    dependencies: ApiDependencies,
    principal: Principal,
    bodies: Sequence[bytes],
    answers: Sequence[Answer],
) -> tuple[Answer, ...]:
    """Correct the results of transactions that were refused for lack of capacity but had already
    been submitted earlier. Each gets its actual state, such as final or pending.

    Returns all results, in order. Lookups are rate limited per principal. Beyond that limit the
    refusal is kept, and it applies only to this request.
    """
    results = list(answers)
    refused_indexes = [
        index for index, answer in enumerate(answers) if answer.reason in TEMPORARY_REASONS
    ]
    lookup_count = dependencies.quotas.consume_lookups(principal.name, len(refused_indexes))
    for start in range(0, lookup_count, LOOKUP_BATCH):
        end = min(start + LOOKUP_BATCH, lookup_count)
        if start:
            await end_step()
        for index in refused_indexes[start:end]:
            results[index] = _look_up_submission(
                dependencies, principal, bodies[index], answers[index]
            )
    return tuple(results)


def refuse_old_id(dependencies: ApiDependencies, key: bytes, deadline_ms: int | None) -> None:
    """Raise `Refused(ID_ALREADY_USED)` if admission refuses this id with this deadline.

    A client that got NOT_FOUND would conclude that its retry has expired, and pay with a new id.
    """
    lookup = dependencies.id_lookup
    if lookup is None or deadline_ms is None:
        return
    if lookup.find_reservation_ends({key}).get(key, deadline_ms) < deadline_ms:
        raise Refused(RejectReason.ID_ALREADY_USED)


def _look_up_submission(
    dependencies: ApiDependencies, principal: Principal, raw: bytes, refusal: Answer
) -> Answer:
    """Return the state of an earlier submission of a transaction, or `refusal` if there is none."""
    if len(raw) > wire_bounds.TRANSACTION_BYTES_MAX:
        return refusal
    try:
        transaction = TRANSACTION.decode(raw)
    except Refused:
        return refusal
    reader = dependencies.node.reader
    body_id = refusal.body_id
    record = reader.account(transaction.account)
    if record is None:
        return refusal  # an unknown account has no earlier payments
    if principal.participant not in (None, record.participant):
        # Do not reveal whether the id has been used.
        return Answer("refused", body_id, RejectReason.FOREIGN_ACCOUNT)
    location = reader.locate(transaction.account, transaction.id)
    if location is not None:
        is_same_transaction = (
            transaction.chain == dependencies.network.chain
            and dependencies.network.digest(transaction) == location.digest
        )
        if not is_same_transaction:
            return refusal
        return Answer("final", body_id, height=location.height, index=location.index)
    if dependencies.waits(transaction.account, transaction.id):
        # The transaction with this id may or may not be this one, and "pending" covers both.
        return Answer("pending", body_id)
    return refusal
