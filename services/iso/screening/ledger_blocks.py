"""Reads what the ledger has blocked for the gateway's failed payments.

A block's reference is its payment's digest, so this evidence survives the loss of the hit.
"""

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from typing import Any, Final, NamedTuple, TypeAlias

from sqlalchemy import LargeBinary, Row, func, select

from tallystick.contracts.aml.restriction_changes import OVERFLOW_REFERENCE
from tallystick.network.proofs.receipts import INTERIM_STATUSES
from tallystick.network.proofs.uetr_ids import list_attempt_ids
from tallystick.network.wire.transactions import Restrict, Seize
from tallystick.network.wire.transactions.codec import NUMBER_BY_KIND
from tallystick.network.wire.transactions.controls import RestrictionFlag
from tallystick.services.compliance.restores.reopening import read_restored_ms
from tallystick.services.compliance.screening.requests import list_gateway_accounts
from tallystick.services.compliance.screening.stopped_payments import load_stopped_payments
from tallystick.services.database.cursor import decode_position, last_block_position
from tallystick.services.database.queries.gaps import list_blocking_gaps
from tallystick.services.database.queries.periods import get_block_time_ms
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.tables.ledger import id_suffix
from tallystick.services.database.tables.screening import STOPPED
from tallystick.services.iso.screening.payment_findings import PaymentHit, list_attempts_up_to
from tallystick.services.sql.batches import batched

LIFTS_MAX: Final = 200
"""Maximum number of changed restrictions per query."""
_SUFFIX_BYTES: Final = 8
"""How much of a payment's digest the books index."""

_Row: TypeAlias = Row[*tuple[Any, ...]]


class AmountBlock(NamedTuple):
    """What has become of the amount that was blocked for one transaction."""

    digest_end: int
    is_seized: bool
    """Whether any part of it is."""
    lifted_ms: int = 0
    """When reviewers lifted it, or 0."""


class PaymentBlocks(NamedTuple):
    """The blocks of a payment and its earlier attempts."""

    blocks: Sequence[AmountBlock]
    is_complete: bool
    """False if the books may still lack a block whose hit is lost."""


def read_payment_blocks(
    snapshot: ReadSnapshot, payer: bytes, hits: Mapping[bytes, Sequence[PaymentHit]]
) -> dict[bytes, PaymentBlocks]:
    """Return the blocks of each payment in `hits`."""
    accounts = {payer, *list_gateway_accounts(snapshot.connection)}
    outcomes = _read_outcomes(snapshot, accounts, hits)
    # A transaction that lost its id to a marker has no outcome, but can be blocked by hand.
    suffixes = {
        id_: {*outcomes[id_], *(id_suffix(hit.digest) for hit in hits[id_])} for id_ in hits
    }
    overflow_suffix = id_suffix(OVERFLOW_REFERENCE)
    versions = _read_versions(snapshot, accounts, {overflow_suffix}.union(*suffixes.values()))
    restored_ms = read_restored_ms(snapshot.connection)
    has_gap = any(list_blocking_gaps(snapshot, account) for account in accounts)
    overflow = versions.get(overflow_suffix, [])
    results = {}
    for id_ in hits:
        ends = outcomes[id_].values()
        blocks = [_build_block(snapshot, versions[end]) for end in suffixes[id_] & versions.keys()]
        blocks += [
            AmountBlock(end.digest_end, False) for end in ends if _is_in_overflow(end, overflow)
        ]
        is_pending = any(end.status in INTERIM_STATUSES for end in ends)
        may_be_in_gap = has_gap and {end.id for end in ends} != {*list_attempts_up_to(id_)}
        is_behind = is_pending or may_be_in_gap or snapshot.as_of.time_ms < restored_ms
        results[id_] = PaymentBlocks(blocks, not (restored_ms and is_behind))
    return results


def find_lifted_ids(snapshot: ReadSnapshot, bank: int, position: int) -> tuple[set[bytes], int]:
    """Return the payments whose blocks were lifted after a position, and where to continue."""
    connection, payments = snapshot.connection, snapshot.tables.payments.c
    table = snapshot.tables.controls.restrictions
    query = select(table).filter_by(bank=bank, kind=NUMBER_BY_KIND[Restrict])
    query = query.where(table.c.position > position).order_by(table.c.position)
    rows = connection.execute(query.limit(LIFTS_MAX)).all()
    ids = set[bytes]()
    for reference in {row.reference for row in rows if _is_lift(row)}:
        is_blocked = payments.digest_end == id_suffix(reference)
        if reference == OVERFLOW_REFERENCE:
            additions = select(table.c.position).filter_by(bank=bank, reference=reference)
            is_blocked = payments.position.in_(additions)
        ids.update(connection.scalars(select(payments.id).where(is_blocked)))
        stopped = load_stopped_payments(connection, STOPPED.c.digest == reference)
        ids.update(payment.payment for payment in stopped)
    has_more = len(rows) == LIFTS_MAX
    position = rows[-1].position if has_more else last_block_position(snapshot.as_of.height)
    return {attempt for id_ in ids for attempt in list_attempt_ids(id_)}, position


def _read_outcomes(
    snapshot: ReadSnapshot, payers: Collection[bytes], ids: Collection[bytes]
) -> dict[bytes, dict[int, _Row]]:
    """Return the latest outcome of each payment's transactions, by the suffix of their digests."""
    payments, accounts = snapshot.tables.payments.c, snapshot.tables.accounts.c
    payer = select(accounts.account).where(accounts.number == payments.payer).label("account")
    query = select(payer, *payments["id", "digest_end", "position", "status"])
    attempts = {id_: list_attempts_up_to(id_) for id_ in ids}
    rows = defaultdict[bytes, list[_Row]](list)
    for batch in batched({id_suffix(id_) for group in attempts.values() for id_ in group}):
        matching = query.where(payments.id_end.in_(batch)).order_by(payments.position)
        for row in snapshot.connection.execute(matching):
            if row.account in payers:
                rows[row.id].append(row)
    return {
        id_: {row.digest_end: row for attempt in attempts[id_] for row in rows[attempt]}
        for id_ in ids
    }


def _read_versions(
    snapshot: ReadSnapshot, accounts: Collection[bytes], suffixes: Collection[int]
) -> dict[int, list[_Row]]:
    """Return the history of each of the accounts' blocks whose reference has such a suffix."""
    table = snapshot.tables.controls.restrictions
    query = select(table).filter_by(by_authority=False).where(table.c.subject.in_(accounts))
    query = query.order_by(table.c.position, table.c.step)
    start = len(OVERFLOW_REFERENCE) - _SUFFIX_BYTES + 1
    reference_end = func.substr(table.c.reference, start, type_=LargeBinary)
    versions = defaultdict[int, list[_Row]](list)
    for batch in batched(suffix.to_bytes(_SUFFIX_BYTES, signed=True) for suffix in suffixes):
        for row in snapshot.connection.execute(query.where(reference_end.in_(batch))):
            if (row.flags | row.flags_before) & RestrictionFlag.BLOCK_AMOUNT:
                versions[id_suffix(row.reference)].append(row)
    return dict(versions)


def _build_block(snapshot: ReadSnapshot, versions: Sequence[_Row]) -> AmountBlock:
    last = versions[-1]
    height = decode_position(last.position).height
    return AmountBlock(
        id_suffix(last.reference),
        is_seized=any(row.kind == NUMBER_BY_KIND[Seize] for row in versions),
        lifted_ms=get_block_time_ms(snapshot, height) if _is_lift(last) else 0,
    )


def _is_in_overflow(outcome: _Row, overflow: Sequence[_Row]) -> bool:
    """Return whether an outcome added to the shared overflow block, which was not lifted since."""
    assets = {row.asset for row in overflow if row.position == outcome.position}
    return bool(assets) and not any(
        _is_lift(row) and row.asset in (*assets, "")
        for row in overflow
        if row.position > outcome.position and row.subject == outcome.account
    )


def _is_lift(version: _Row) -> bool:
    has_ended = version.flags_before & ~version.flags & int(RestrictionFlag.BLOCK_AMOUNT)
    return bool(has_ended and version.kind == NUMBER_BY_KIND[Restrict])
