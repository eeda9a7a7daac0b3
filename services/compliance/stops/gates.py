"""Lets the gateway release or return a stopped payment.

A claim takes the bank's lock, decides again, and records that the amount leaves. Its transaction
must commit before the payment hub or the ledger can learn of the step.
"""

import math
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from sqlalchemy import Connection, exists, func, select

from tallystick.services.compliance.screening.hits import HitState
from tallystick.services.compliance.screening.requests import list_gateway_accounts
from tallystick.services.compliance.stops import store
from tallystick.services.compliance.stops.blocks import Block
from tallystick.services.compliance.stops.decisions import Phase, Step, Transfer, Verdict
from tallystick.services.compliance.stops.facts import Stop, StopReader, read_stops
from tallystick.services.compliance.stops.store import StoppedPayment
from tallystick.services.compliance.stops.transfers import list_attempts_up_to, read_outcomes
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.store.access_log import lock_access_log_head
from tallystick.services.database.tables.gateway import MESSAGES
from tallystick.services.database.tables.ledger import id_suffix
from tallystick.services.database.tables.screening import BLOCKED, HITS, STOPPED
from tallystick.services.sql.batches import batched

_IS_REFUNDED: Final = STOPPED.c.released_ms.is_not(None) & ~exists().where(
    MESSAGES.c.key == BLOCKED.c.payment, store.IS_OPEN_MESSAGE
)
_OUTGOING_HITS: Final = (
    select(BLOCKED.c.payment, BLOCKED.c.hit, HITS.c.state, BLOCKED.c.digest, HITS.c.decided_ms)
    .add_columns(HITS.c.is_dormant, _IS_REFUNDED.label("is_refunded"))
    .join_from(BLOCKED, HITS, HITS.c.id == BLOCKED.c.hit)
    .outerjoin(STOPPED, STOPPED.c.digest == BLOCKED.c.digest)
    .where(STOPPED.c.digest.is_(None) | (STOPPED.c.account == STOPPED.c.payer))
)
"""Leaves out incoming payments, because any bank can send one with the same id."""


class PaymentHit(NamedTuple):
    """A hit, and the transaction or request in which it was found."""

    id: bytes
    state: HitState
    digest: bytes
    decided_ms: int | None
    is_dormant: bool | None


class RefundFacts(NamedTuple):
    """What stands between a failed payment, with its earlier attempts, and the hub's refund."""

    has_confirmed_hit: bool = False
    """One that is confirmed no longer counts once reviewers have lifted the payment's blocks."""
    is_seized: bool = False
    is_blocked: bool = False
    has_lost_hit: bool = False
    """Whether the ledger blocks its amount, and no hit on that transaction is on record."""
    is_in_doubt: bool = False
    unreleased: Sequence[bytes] = ()
    """The references that need `claim_release` before the hub gets RJCT."""


def claim_release(
    snapshot: ReadSnapshot, bank: int, digests: Collection[bytes], now_ms: int
) -> bool:
    """Record that these payments are released, and return True, unless any of them may not be.

    `snapshot` must belong to the caller's write transaction, and have the vault.
    """
    lock_access_log_head(snapshot.connection, bank)
    stops = read_stops(snapshot, store.load_by_digest(snapshot.connection, bank, digests))
    if not all(map(may_release, stops)):
        return False
    for batch in batched(digests):
        released_ms = func.coalesce(STOPPED.c.released_ms, now_ms)
        is_claimed = STOPPED.c.digest.in_(batch)
        store.update_payments(snapshot.connection, is_claimed, released_ms=released_ms, due_ms=0)
    return True


def may_release(stop: Stop) -> bool:
    """Return whether the gateway may deliver a payment's message, or answer it with RJCT."""
    return (stop.step is Step.RELEASE or stop.facts.is_released) and not stop.facts.is_manual


def list_return_steps(snapshot: ReadSnapshot, bank: int) -> list[Stop]:
    """Return the payments whose return the gateway must send or cancel."""
    is_returning = STOPPED.c.last_phase == Phase.RETURNING.value, STOPPED.c.bank == bank
    stops = read_stops(snapshot, store.load_payments(snapshot.connection, *is_returning))
    return [stop for stop in stops if stop.step in (Step.RETURN, Step.CANCEL_RETURN)]


def claim_return(snapshot: ReadSnapshot, stop: Stop) -> bool:
    """Record that the message with `stop.return_id` returns a payment, and return True, unless its
    order is no longer valid. The caller stores that message in the same transaction.
    """
    connection, bank = snapshot.connection, stop.payment.bank
    lock_access_log_head(connection, bank)
    stops = read_stops(snapshot, store.load_by_digest(connection, bank, [stop.payment.digest]))
    if [(latest.step, latest.return_id) for latest in stops] != [(Step.RETURN, stop.return_id)]:
        return False
    is_payment = STOPPED.c.digest == stop.payment.digest
    store.update_payments(connection, is_payment, return_message=stop.return_id, refusal="")
    return True


def find_stopped_credits(
    connection: Connection, bank: int, ids: Iterable[bytes]
) -> dict[tuple[bytes, bytes], list[StoppedPayment]]:
    """Return the stopped amounts of the received payments with these ids, by payer and id."""
    credits_by_key = defaultdict(list)
    for payment in store.load_by_id(connection, bank, ids):
        if payment.is_incoming:
            credits_by_key[payment.payer, payment.payment].append(payment)
    return dict(credits_by_key)


def find_ordered_returns(
    connection: Connection, bank: int, ids: Iterable[bytes]
) -> set[tuple[bytes, bytes]]:
    """Return the payer and id of those of these received payments that officers are returning."""
    return {
        (payment.payer, payment.payment)
        for payment in store.load_by_id(connection, bank, ids)
        if payment.return_message is not None and payment.released_ms is None
    }


def read_payment_hits(
    connection: Connection, payer: bytes, ids: Collection[bytes]
) -> dict[bytes, list[PaymentHit]]:
    """Return the hits of each of the gateway's payments, and those of its earlier attempts.

    The hits from which the payment has been released no longer count once its RJCT is stored.
    """
    attempts = {id_: list_attempts_up_to(id_) for id_ in ids}
    query = _OUTGOING_HITS.where(BLOCKED.c.payer.in_({payer, *list_gateway_accounts(connection)}))
    hits, released = defaultdict[bytes, list[PaymentHit]](list), set()
    for batch in batched(set[bytes]().union(*attempts.values())):
        for row in connection.execute(query.where(BLOCKED.c.payment.in_(batch))):
            hits[row.payment].append(PaymentHit(*row[1:-1]))
            if row.is_refunded:
                released.add((row.payment, row.hit))
    return {
        id_: [hit for attempt in group for hit in hits[attempt] if (id_, hit.id) not in released]
        for id_, group in attempts.items()
    }


def read_refund_facts(
    snapshot: ReadSnapshot, bank: int, payer: bytes, hits: Mapping[bytes, Sequence[PaymentHit]]
) -> dict[bytes, RefundFacts]:
    """Return the facts of the failed payments whose `read_payment_hits` are given."""
    reader = StopReader(snapshot, bank)
    accounts = {payer, *reader.gateway_accounts}
    outcomes = read_outcomes(snapshot, accounts, hits)
    attempts = {attempt for id_ in hits for attempt in list_attempts_up_to(id_)}
    stops = defaultdict[bytes, list[Stop]](list)
    for payment in store.load_by_id(snapshot.connection, bank, attempts):
        if not payment.is_incoming and payment.account in accounts:
            stops[payment.payment].append(reader.read(payment))
    ends = [end for group in outcomes.values() for end in group.values()]
    known = {id_suffix(stop.payment.digest) for group in stops.values() for stop in group}
    unknown = [end for end in ends if end.digest_end not in known]
    lost_blocks = defaultdict[int, list[Block]](list)
    for account, reference in reader.blocks.find_references({end.digest_end for end in unknown}):
        if account in accounts:
            lost_blocks[id_suffix(reference)].append(reader.blocks.read_block(account, reference))
    overflows = reader.blocks.find_overflows({end.position for end in unknown})
    results = {}
    for id_, own_hits in hits.items():
        own_stops = [stop for attempt in list_attempts_up_to(id_) for stop in stops[attempt]]
        blocks = [block for suffix in outcomes[id_] for block in lost_blocks[suffix]]
        facts = _combine_refund_facts(own_hits, own_stops, blocks)
        if any(overflows.get(end.position) for end in outcomes[id_].values()):
            facts = facts._replace(is_blocked=True, has_lost_hit=True)
        is_behind = snapshot.as_of.time_ms < reader.restored_ms
        results[id_] = facts._replace(is_in_doubt=facts.is_in_doubt or is_behind)
    return results


def _combine_refund_facts(
    hits: Sequence[PaymentHit], stops: Sequence[Stop], lost_blocks: Sequence[Block]
) -> RefundFacts:
    """`lost_blocks` are those of the payment's transactions that have no row."""
    blocks = [*lost_blocks, *(stop.block for stop in stops)]
    lifted_ms = min(
        (item.reviewers_lift_ms for item in blocks if item.blocked_minor or item.reviewers_lift_ms),
        default=0,
    )
    unreleased = [stop for stop in stops if not stop.facts.is_released]
    held = [s for s in unreleased if s.facts.transfer is Transfer.NONE and s.facts.amount_minor]
    is_lost = any(block.blocked_minor for block in lost_blocks)
    is_confirmed = any(
        hit.state == "confirmed" and (hit.decided_ms or math.inf) >= lifted_ms for hit in hits
    )
    is_unlicensed = any(
        stop.hits
        and stop.facts.verdict is Verdict.CONFIRMED
        and not stop.facts.is_lifted_by_reviewers
        for stop in held
    )
    return RefundFacts(
        has_confirmed_hit=is_confirmed or is_unlicensed,
        is_seized=any(block.seized_minor for block in blocks),
        is_blocked=is_lost or any(stop.facts.blocked_minor for stop in unreleased),
        has_lost_hit=is_lost or any(s.facts.blocked_minor and not s.hits for s in unreleased),
        is_in_doubt=any(stop.step is Step.RECHECK for stop in held),
        unreleased=[stop.payment.digest for stop in held],
    )
