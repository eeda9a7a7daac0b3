"""Queries for open authorizations, deals and queued payments, by party.

Every party to an authorization or deal sees all of its legs. A queued payment is visible only to
the payer's side. Review holds are confidential, and are listed by `holds` instead.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import zip_longest
from typing import Any, Final, NamedTuple

from sqlalchemy import ColumnElement, false, or_, select, true

from tallystick.network.proofs.pending_records import PendingState, deal_key
from tallystick.network.wire.errors import Refused, broken
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Instruction, Leg, all_parties
from tallystick.network.wire.transactions.codec import decode_canonical
from tallystick.services.books.cursor import Place, place_at
from tallystick.services.books.queries.active_limits import last_position
from tallystick.services.books.queries.filters import LIMIT_MAX
from tallystick.services.books.queries.name_lookup import (
    account_number,
    assets_by_code,
    parties_by_account,
    require_readable_account,
)
from tallystick.services.books.queries.periods import height_in
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.tables import id_end
from tallystick.services.books.view_models import Asset, Page, Party
from tallystick.services.books.visibility import Viewer

TYPES: Final = {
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
    after: Place | None = None
    limit: int = 50

    def __post_init__(self) -> None:
        if not 1 <= self.limit <= LIMIT_MAX:
            raise Refused(RejectReason.BAD_REQUEST, f"limit must be between 1 and {LIMIT_MAX}.")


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

    place: Place
    differences: tuple[TermDifference, ...]


@dataclass(frozen=True, slots=True)
class PendingPayment:
    """An open authorization, the first side of a deal, or a queued payment."""

    place: Place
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


def pending_payments(
    look: ReadSnapshot, viewer: Viewer, wanted: PendingQuery
) -> Page[PendingPayment]:
    """Return one page of the pending payments to which the viewer's accounts are a party.

    Raises:
        Refused: FOREIGN_ACCOUNT if the query names an account that the viewer may not read.
    """
    parties, end = look.tables.pending.parties.c, last_position(look)
    still: ColumnElement[bool] = parties.ended.is_(None)
    conditions = [
        or_(still, parties.ended > end) if look.is_past else still,
        parties.position <= end,
    ]
    if wanted.account is None:
        conditions.append(party_condition(look, viewer))
    else:
        require_readable_account(look, viewer, wanted.account)
        conditions.append(parties.account == wanted.account)
    if wanted.state is not None:
        conditions.append(parties.state == int(wanted.state))
    if wanted.request is not None:
        conditions.append(parties.request == wanted.request)
    if wanted.after is not None:
        conditions.append(parties.position > wanted.after.position)
    found = select(parties.position, parties.digest, parties.state).where(*conditions).distinct()
    page = found.order_by(parties.position).limit(wanted.limit + 1).subquery()
    bodies, blocks = look.tables.pending.bodies, look.tables.blocks
    rows = look.connection.execute(
        select(page, bodies.c.body, blocks.c.time_ms)
        .join_from(page, bodies, bodies.c.digest == page.c.digest)
        .join(blocks, blocks.c.height == height_in(page.c.position))
        .order_by(page.c.position)
    ).all()
    following = place_at(rows[-2].position) if len(rows) > wanted.limit else None
    return Page(tuple(_payments(look, viewer, rows[: wanted.limit])), look.as_of, following)


def pending_by_digest(look: ReadSnapshot, viewer: Viewer, digest: bytes) -> PendingPayment | None:
    """Return a payment that is or was pending, or None if the viewer is not a party to it."""
    parties, bodies, blocks = (
        look.tables.pending.parties,
        look.tables.pending.bodies,
        look.tables.blocks,
    )
    rows = look.connection.execute(
        select(
            parties.c.position, parties.c.digest, parties.c.state, bodies.c.body, blocks.c.time_ms
        )
        .join_from(parties, bodies, bodies.c.digest == parties.c.digest)
        .join(blocks, blocks.c.height == height_in(parties.c.position))
        .where(parties.c.digest == digest, parties.c.position <= last_position(look))
        .where(party_condition(look, viewer))
        .limit(1)
    ).all()
    return next(_payments(look, viewer, rows), None)


def outcome_for_party(look: ReadSnapshot, viewer: Viewer, payer: bytes, id_: bytes) -> Place | None:
    """Return the position of the latest outcome of an authorization or deal with this payer and id,
    or None if there is none to which the viewer is a party.
    """
    payments, waits, parties = (
        look.tables.payments.c,
        look.tables.waits.c,
        look.tables.pending.parties.c,
    )
    number = account_number(look, payer)
    same_id = select(payments.position).where(
        payments.id_end == id_end(id_), payments.id == id_, payments.payer == number
    )
    party = select(parties.digest).where(
        parties.digest == waits.digest, party_condition(look, viewer)
    )
    found = look.connection.execute(
        select(waits.position, waits.ended)
        .where(waits.payer == number, waits.position.in_(same_id), party.exists())
        .order_by(waits.position.desc())
        .limit(1)
    ).first()
    return None if found is None else place_at(found.ended or found.position)


def term_differences(committed: Instruction, offered: Instruction) -> tuple[TermDifference, ...]:
    """Compare two sides of a deal: their deadlines, and their legs in order."""
    found = []
    if committed.settle_by_ms != offered.settle_by_ms:
        deadlines = str(committed.settle_by_ms), str(offered.settle_by_ms)
        found.append(TermDifference("settle_by_ms", None, *deadlines))
    for number, (ours, theirs) in enumerate(zip_longest(committed.legs, offered.legs)):
        if ours is None or theirs is None:
            found.append(TermDifference("leg", number, _leg_text(ours), _leg_text(theirs)))
            continue
        for name, field in _LEG_FIELDS.items():
            left, right = _text(getattr(ours, field)), _text(getattr(theirs, field))
            if left != right:
                found.append(TermDifference(name, number, left, right))
    return tuple(found)


def _text(value: object) -> str:
    return value.hex() if isinstance(value, bytes) else str(value)


def _leg_text(leg: Leg | None) -> str | None:
    if leg is None:
        return None
    return f"{leg.amount_minor} {leg.asset} (minor units) from {leg.debtor.hex()} to {leg.creditor.hex()}"


def party_condition(look: ReadSnapshot, viewer: Viewer) -> ColumnElement[bool]:
    """Return a SQL condition for the rows of `parties` that are the viewer's."""
    parties = look.tables.pending.parties.c
    if viewer.everything:
        return true()
    if viewer.accounts:
        return parties.account.in_(sorted(viewer.accounts))
    return false() if viewer.bank is None else parties.bank == viewer.bank


def decode_instruction(body: bytes) -> Instruction:
    """Decode the stored bytes of an authorization, a deal or a queued payment."""
    found = decode_canonical(body)
    return (
        found
        if isinstance(found, Instruction)
        else broken("a listed payment is not an instruction")
    )


def _payments(look: ReadSnapshot, viewer: Viewer, rows: Sequence[Any]) -> Iterator[PendingPayment]:
    signed = [decode_instruction(row.body) for row in rows]
    people = parties_by_account(look, (name for each in signed for name in all_parties(each)))
    codes = assets_by_code(look, (leg.asset for each in signed for leg in each.legs))
    for row, each in zip(rows, signed, strict=True):
        other = each.counterparty
        yield PendingPayment(
            place=place_at(row.position),
            time_ms=row.time_ms,
            state=PendingState(row.state),
            digest=row.digest,
            instruction=each,
            payer=people[each.account],
            capturer=people[each.capturer] if each.is_authorization else None,
            counterparty=None if other is None else people[other],
            legs=tuple(
                PendingLeg(
                    people[leg.debtor], people[leg.creditor], codes[leg.asset], leg.amount_minor
                )
                for leg in each.legs
            ),
            mismatch=None if other is None else _mismatch(look, viewer, people, row.position, each),
        )


def _mismatch(
    look: ReadSnapshot,
    viewer: Viewer,
    people: Mapping[bytes, Party],
    position: int,
    side: Instruction,
) -> Mismatch | None:
    if not any(viewer.owns(leg.debtor, people[leg.debtor].participant) for leg in side.legs):
        return None
    table = look.tables.pending.mismatches.c
    found = look.connection.execute(
        select(table.position, table.body)
        .where(table.deal == deal_key(side), table.position.between(position, last_position(look)))
        .order_by(table.position.desc())
        .limit(1)
    ).first()
    if found is None:
        return None
    return Mismatch(
        place_at(found.position), term_differences(side, decode_instruction(found.body))
    )
