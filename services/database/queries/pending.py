"""Queries for open authorizations, deals and queued payments, by party.

Every party to an authorization or deal sees all of its legs. A queued payment is visible only to
the payer's side. Review holds are confidential, and are listed by `holds` instead.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import zip_longest
from typing import Any, Final, NamedTuple

from sqlalchemy import ColumnElement, false, or_, select, true

from tallystick.common.errors import fail_invariant
from tallystick.network.proofs.pending_records import PendingState, deal_key
from tallystick.network.wire.transactions import Instruction, Leg, all_parties
from tallystick.network.wire.transactions.codec import decode_canonical
from tallystick.services.database.cursor import LedgerPosition, decode_position
from tallystick.services.database.queries.filters import check_page_size
from tallystick.services.database.queries.name_lookup import (
    load_assets_by_code,
    load_parties_by_account,
    lookup_account_number,
    require_readable_account,
)
from tallystick.services.database.queries.periods import height_expression
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.tables.ledger import id_suffix
from tallystick.services.database.view_models import Asset, Page, Party
from tallystick.services.database.visibility import Viewer

STATE_NAMES: Final = {
    PendingState.CAPTURE: "authorization",
    PendingState.COUNTERPARTY: "deal",
    PendingState.QUEUED: "queued",
}
"""The name of each listed state in the API."""
_LEG_FIELDS: Final = {
    "payer": "debtor",
    "payee": "creditor",
    "asset": "asset",
    "amount_minor": "amount_minor",
}


@dataclass(frozen=True, slots=True)
class PendingQuery:
    """Filters and paging for pending payments, oldest first. None matches everything."""

    account: bytes | None = None
    """Match only the payments to which this account is a party."""
    state: PendingState | None = None
    request: bytes | None = None
    """A payment request's commitment, or the hash of a deal's name."""
    after: LedgerPosition | None = None
    limit: int = 50

    def __post_init__(self) -> None:
        check_page_size(self.limit)


class PendingLeg(NamedTuple):
    """One leg of a pending payment."""

    payer: Party
    payee: Party
    asset: Asset
    amount_minor: int


class TermDifference(NamedTuple):
    """One way in which two sets of terms differ. A value is None if that side lacks the leg."""

    field: str
    """`settle_by_ms`, `leg`, or a leg's `payer`, `payee`, `asset` or `amount_minor`."""
    leg: int | None
    committed: str | None
    offered: str | None


class Mismatch(NamedTuple):
    """The counterparty's latest attempt to commit to a deal with different terms."""

    place: LedgerPosition
    differences: tuple[TermDifference, ...]


@dataclass(frozen=True, slots=True)
class PendingPayment:
    """An open authorization, a deal that is waiting for its counterparty, or a queued payment."""

    place: LedgerPosition
    time_ms: int
    state: PendingState
    digest: bytes
    instruction: Instruction
    """The signed instruction. `settle_by_ms` is its deadline."""
    payer: Party
    capturer: Party | None
    counterparty: Party | None
    """For a deal, the account that has yet to commit."""
    legs: tuple[PendingLeg, ...]
    mismatch: Mismatch | None
    """Visible only to the two debtors, their banks and the supervisor."""


def list_pending_payments(
    snapshot: ReadSnapshot, viewer: Viewer, query: PendingQuery
) -> Page[PendingPayment]:
    """Return one page of the pending payments to which the viewer's accounts are a party.

    Raises:
        Refused: FOREIGN_ACCOUNT if the query names an account that the viewer may not read.
    """
    parties = snapshot.tables.pending.parties.c
    end_position = snapshot.last_position
    is_pending: ColumnElement[bool] = parties.ended.is_(None)
    conditions = [
        or_(is_pending, parties.ended > end_position) if snapshot.is_past else is_pending,
        parties.position <= end_position,
    ]
    if query.account is None:
        conditions.append(party_condition(snapshot, viewer))
    else:
        require_readable_account(snapshot, viewer, query.account)
        conditions.append(parties.account == query.account)
    if query.state is not None:
        conditions.append(parties.state == int(query.state))
    if query.request is not None:
        conditions.append(parties.request == query.request)
    if query.after is not None:
        conditions.append(parties.position > query.after.position)
    statement = (
        select(parties.position, parties.digest, parties.state).where(*conditions).distinct()
    )
    page = statement.order_by(parties.position).limit(query.limit + 1).subquery()
    bodies, blocks = snapshot.tables.pending.bodies, snapshot.tables.blocks
    rows = snapshot.connection.execute(
        select(page, bodies.c.body, blocks.c.time_ms)
        .join_from(page, bodies, bodies.c.digest == page.c.digest)
        .join(blocks, blocks.c.height == height_expression(page.c.position))
        .order_by(page.c.position)
    ).all()
    page_rows = rows[: query.limit]
    next_cursor = decode_position(page_rows[-1].position) if len(rows) > query.limit else None
    payments = tuple(_build_pending_payments(snapshot, viewer, page_rows))
    return Page(payments, snapshot.as_of, next_cursor)


def find_pending_by_digest(
    snapshot: ReadSnapshot, viewer: Viewer, digest: bytes
) -> PendingPayment | None:
    """Return a payment that is or was pending, or None if the viewer is not a party to it."""
    parties = snapshot.tables.pending.parties
    bodies = snapshot.tables.pending.bodies
    blocks = snapshot.tables.blocks
    rows = snapshot.connection.execute(
        select(
            parties.c.position, parties.c.digest, parties.c.state, bodies.c.body, blocks.c.time_ms
        )
        .join_from(parties, bodies, bodies.c.digest == parties.c.digest)
        .join(blocks, blocks.c.height == height_expression(parties.c.position))
        .where(parties.c.digest == digest, parties.c.position <= snapshot.last_position)
        .where(party_condition(snapshot, viewer))
        .limit(1)
    ).all()
    return next(_build_pending_payments(snapshot, viewer, rows), None)


def find_party_outcome_position(
    snapshot: ReadSnapshot, viewer: Viewer, payer: bytes, payment_id: bytes
) -> LedgerPosition | None:
    """Return the position of the latest outcome of an authorization or deal with this payer and id,
    or None if there is none to which the viewer is a party.
    """
    payments = snapshot.tables.payments.c
    waits = snapshot.tables.waits.c
    parties = snapshot.tables.pending.parties.c
    payer_number = lookup_account_number(snapshot, payer)
    id_positions = select(payments.position).where(
        payments.id_end == id_suffix(payment_id),
        payments.id == payment_id,
        payments.payer == payer_number,
    )
    party_query = select(parties.digest).where(
        parties.digest == waits.digest, party_condition(snapshot, viewer)
    )
    row = snapshot.connection.execute(
        select(waits.position, waits.ended)
        .where(waits.payer == payer_number, waits.position.in_(id_positions), party_query.exists())
        .order_by(waits.position.desc())
        .limit(1)
    ).first()
    return None if row is None else decode_position(row.ended or row.position)


def compare_deal_terms(committed: Instruction, offered: Instruction) -> tuple[TermDifference, ...]:
    """Compare two sides of a deal: their deadlines, and their legs in order."""
    differences = []
    if committed.settle_by_ms != offered.settle_by_ms:
        deadlines = str(committed.settle_by_ms), str(offered.settle_by_ms)
        differences.append(TermDifference("settle_by_ms", None, *deadlines))
    leg_pairs = zip_longest(committed.legs, offered.legs)
    for number, (committed_leg, offered_leg) in enumerate(leg_pairs):
        if committed_leg is None or offered_leg is None:
            differences.append(
                TermDifference("leg", number, _format_leg(committed_leg), _format_leg(offered_leg))
            )
            continue
        for name, field in _LEG_FIELDS.items():
            committed_text = _format_value(getattr(committed_leg, field))
            offered_text = _format_value(getattr(offered_leg, field))
            if committed_text != offered_text:
                differences.append(TermDifference(name, number, committed_text, offered_text))
    return tuple(differences)


def _format_value(value: object) -> str:
    return value.hex() if isinstance(value, bytes) else str(value)


def _format_leg(leg: Leg | None) -> str | None:
    if leg is None:
        return None
    return f"{leg.amount_minor} {leg.asset} (minor units) from {leg.debtor.hex()} to {leg.creditor.hex()}"


def party_condition(snapshot: ReadSnapshot, viewer: Viewer) -> ColumnElement[bool]:
    """Return a SQL condition for the rows of `parties` that are the viewer's."""
    parties = snapshot.tables.pending.parties.c
    if viewer.everything:
        return true()
    if viewer.accounts:
        return parties.account.in_(sorted(viewer.accounts))
    return false() if viewer.bank is None else parties.bank == viewer.bank


def decode_instruction(body: bytes) -> Instruction:
    """Decode the stored bytes of an authorization, a deal or a queued payment."""
    transaction = decode_canonical(body)
    if not isinstance(transaction, Instruction):
        fail_invariant("a listed payment is not an instruction")
    return transaction


def _build_pending_payments(
    snapshot: ReadSnapshot, viewer: Viewer, rows: Sequence[Any]
) -> Iterator[PendingPayment]:
    instructions = [decode_instruction(row.body) for row in rows]
    parties = load_parties_by_account(
        snapshot, (account for instruction in instructions for account in all_parties(instruction))
    )
    assets = load_assets_by_code(
        snapshot, (leg.asset for instruction in instructions for leg in instruction.legs)
    )
    for row, instruction in zip(rows, instructions, strict=True):
        counterparty = instruction.counterparty
        mismatch = None
        if counterparty is not None:
            mismatch = _find_mismatch(snapshot, viewer, parties, row.position, instruction)
        yield PendingPayment(
            place=decode_position(row.position),
            time_ms=row.time_ms,
            state=PendingState(row.state),
            digest=row.digest,
            instruction=instruction,
            payer=parties[instruction.account],
            capturer=parties[instruction.capturer] if instruction.is_authorization else None,
            counterparty=None if counterparty is None else parties[counterparty],
            legs=tuple(
                PendingLeg(
                    parties[leg.debtor], parties[leg.creditor], assets[leg.asset], leg.amount_minor
                )
                for leg in instruction.legs
            ),
            mismatch=mismatch,
        )


def _find_mismatch(
    snapshot: ReadSnapshot,
    viewer: Viewer,
    parties: Mapping[bytes, Party],
    position: int,
    side: Instruction,
) -> Mismatch | None:
    """Return how the latest rejected side of a deal differs, if the viewer owns a payer."""
    if not any(viewer.owns(leg.debtor, parties[leg.debtor].participant) for leg in side.legs):
        return None
    table = snapshot.tables.pending.mismatches.c
    row = snapshot.connection.execute(
        select(table.position, table.body)
        .where(
            table.deal == deal_key(side), table.position.between(position, snapshot.last_position)
        )
        .order_by(table.position.desc())
        .limit(1)
    ).first()
    if row is None:
        return None
    return Mismatch(
        decode_position(row.position), compare_deal_terms(side, decode_instruction(row.body))
    )
