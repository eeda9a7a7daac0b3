"""Reads what the ledger has blocked for the gateway's failed payments.

A block's reference is its payment's digest, so this evidence survives the loss of the hit.
"""

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from typing import Any, Final, NamedTuple, TypeAlias

from sqlalchemy import Row, select

from tallystick.contracts.aml.restriction_changes import OVERFLOW_REFERENCE
from tallystick.network.proofs.governance_records import ATTESTER
from tallystick.network.proofs.uetr_ids import list_attempt_ids
from tallystick.network.wire.transactions import Restrict, Seize
from tallystick.network.wire.transactions.codec import NUMBER_BY_KIND
from tallystick.network.wire.transactions.controls import RestrictionFlag
from tallystick.services.compliance.restores.reopening import read_restored_ms
from tallystick.services.compliance.screening.requests import list_gateway_accounts
from tallystick.services.compliance.screening.stopped_payments import load_stopped_payments
from tallystick.services.database.cursor import decode_position, last_block_position
from tallystick.services.database.queries.bank_accounts import derive_root_account
from tallystick.services.database.queries.periods import get_block_time_ms
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.tables.controls import reference_end
from tallystick.services.database.tables.ledger import id_suffix
from tallystick.services.database.tables.screening import STOPPED
from tallystick.services.iso.screening.payment_findings import PaymentHit, list_attempts_up_to
from tallystick.services.sql.batches import batched

LIFTS_MAX: Final = 200
"""Maximum number of changed restrictions per query."""
_SUFFIX_BYTES: Final = 8
"""How much of a payment's digest the books index."""

LedgerRow: TypeAlias = Row[*tuple[Any, ...]]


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
    """False if the books are unreadable, or behind a known restore. See also `block_coverage`."""


def read_payment_blocks(
    snapshot: ReadSnapshot, payer: bytes, hits: Mapping[bytes, Sequence[PaymentHit]]
) -> dict[bytes, PaymentBlocks]:
    """Return the blocks of each payment in `hits`."""
    accounts = {payer, *list_gateway_accounts(snapshot.connection)}
    outcomes = read_outcomes(snapshot, accounts, hits)
    # A transaction that lost its id to a marker has no outcome, but can be blocked by hand.
    suffixes = {
        id_: {*outcomes[id_], *(id_suffix(hit.digest) for hit in hits[id_])} for id_ in hits
    }
    versions = _read_versions(snapshot, accounts, set[int]().union(*suffixes.values()))
    positions = {end.position for ends in outcomes.values() for end in ends.values()}
    in_overflow = _find_overflow_positions(snapshot, positions)
    is_complete = snapshot.as_of.time_ms >= read_restored_ms(snapshot.connection)
    results = {}
    for id_ in hits:
        rows = [row for end in suffixes[id_] for row in versions.get(end, ())]
        blocks = _build_blocks(snapshot, rows, {hit.digest for hit in hits[id_]})
        shared = [end for end in outcomes[id_].values() if end.position in in_overflow]
        blocks += [AmountBlock(end.digest_end, is_seized=False) for end in shared]
        results[id_] = PaymentBlocks(blocks, is_complete)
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


def read_outcomes(
    snapshot: ReadSnapshot, payers: Collection[bytes], ids: Collection[bytes]
) -> dict[bytes, dict[int, LedgerRow]]:
    """Return the latest outcome of each payment's transactions, by the suffix of their digests."""
    payments, accounts = snapshot.tables.payments.c, snapshot.tables.accounts.c
    payer = select(accounts.account).where(accounts.number == payments.payer).label("account")
    query = select(payer, *payments["id", "digest_end", "position", "status"])
    attempts = {id_: list_attempts_up_to(id_) for id_ in ids}
    rows = defaultdict[bytes, list[LedgerRow]](list)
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
) -> dict[int, list[LedgerRow]]:
    """Return the history of each of the accounts' blocks whose reference has such a suffix."""
    table = snapshot.tables.controls.restrictions
    # With the accounts in the condition, the database could start from all of their blocks.
    query = select(table).filter_by(by_authority=False)
    versions = defaultdict[int, list[LedgerRow]](list)
    for batch in batched(suffix.to_bytes(_SUFFIX_BYTES, signed=True) for suffix in suffixes):
        for row in snapshot.connection.execute(query.where(reference_end(table).in_(batch))):
            is_block = (row.flags | row.flags_before) & RestrictionFlag.BLOCK_AMOUNT
            if is_block and row.subject in accounts:
                versions[id_suffix(row.reference)].append(row)
    return dict(versions)


def _build_blocks(
    snapshot: ReadSnapshot, versions: Sequence[LedgerRow], digests: Collection[bytes]
) -> list[AmountBlock]:
    """Return a block per account and reference, because a sender can imitate a digest's suffix."""
    known_suffixes = set(map(id_suffix, digests))
    histories = defaultdict[tuple[bytes, bytes], list[LedgerRow]](list)
    for row in sorted(versions, key=lambda row: (row.position, row.step)):
        if row.reference in digests or id_suffix(row.reference) not in known_suffixes:
            histories[row.subject, row.reference].append(row)
    blocks = []
    for history in histories.values():
        block = _build_block(snapshot, history)
        if block.is_seized or not _is_withdrawn_by_attester(snapshot, history):
            blocks.append(block)
    return blocks


def _is_withdrawn_by_attester(snapshot: ReadSnapshot, versions: Sequence[LedgerRow]) -> bool:
    """Return whether the attester has lifted its own block, which is no decision of reviewers."""
    last = versions[-1]
    if not _is_lift(last) or last.actor == derive_root_account(snapshot.genesis, last.bank):
        return False
    roles = snapshot.tables.controls.bank_roles.c
    query = select(roles.holder).filter_by(bank=last.bank, role=ATTESTER)
    query = query.where(roles.position < last.position).order_by(roles.position.desc())
    is_own = any(row.actor == last.actor and not _is_lift(row) for row in versions)
    return is_own and bool(snapshot.connection.scalar(query.limit(1)) == last.actor)


def _build_block(snapshot: ReadSnapshot, versions: Sequence[LedgerRow]) -> AmountBlock:
    last = versions[-1]
    height = decode_position(last.position).height
    return AmountBlock(
        id_suffix(last.reference),
        is_seized=any(row.kind == NUMBER_BY_KIND[Seize] for row in versions),
        lifted_ms=get_block_time_ms(snapshot, height) if _is_lift(last) else 0,
    )


def _find_overflow_positions(snapshot: ReadSnapshot, positions: Collection[int]) -> set[int]:
    """Return those of these outcomes whose amounts the shared overflow block has not released."""
    table = snapshot.tables.controls.restrictions
    query = select(table).filter_by(reference=OVERFLOW_REFERENCE)
    return {
        addition.position
        for batch in batched(positions)
        for addition in snapshot.connection.execute(query.where(table.c.position.in_(batch))).all()
        if not _is_released(snapshot, addition)
    }


def _is_released(snapshot: ReadSnapshot, addition: LedgerRow) -> bool:
    """A lift releases nothing after a seizure, because that may have taken any of the amounts."""
    table = snapshot.tables.controls.restrictions
    query = select(table).where(
        reference_end(table) == OVERFLOW_REFERENCE[-_SUFFIX_BYTES:],
        table.c.kind.in_((NUMBER_BY_KIND[Restrict], NUMBER_BY_KIND[Seize])),
        table.c.position > addition.position,
        table.c.reference == OVERFLOW_REFERENCE,
        table.c.by_authority.is_(False),
        table.c.asset.in_((addition.asset, "")),
    )
    for row in sorted(snapshot.connection.execute(query), key=lambda row: row.position):
        if row.subject == addition.subject and (_is_lift(row) or row.kind == NUMBER_BY_KIND[Seize]):
            return _is_lift(row)
    return False


def _is_lift(version: LedgerRow) -> bool:
    has_ended = version.flags_before & ~version.flags & int(RestrictionFlag.BLOCK_AMOUNT)
    return bool(has_ended and version.kind == NUMBER_BY_KIND[Restrict])
