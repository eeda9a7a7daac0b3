"""Queries for the restrictions on accounts and customers: those in force, and their history.

Only the restricted account's bank and the supervisor see them. For any other viewer every result
is empty, whether or not a restriction exists.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Any, Final

from sqlalchemy import ColumnElement, and_, func, or_, select

from tallystick.network.wire.transactions import Restrict, Seize
from tallystick.network.wire.transactions.codec import NUMBER_OF
from tallystick.network.wire.transactions.controls import RestrictionFlag
from tallystick.services.books.cursor import Place, place_at
from tallystick.services.books.queries.customers import accounts_of, customer_of
from tallystick.services.books.queries.name_lookup import (
    assets_by_code,
    bank_name,
    parties_by_account,
    require_readable_account,
)
from tallystick.services.books.queries.versions import (
    ControlQuery,
    in_force,
    of_visible_banks,
    versions_page,
)
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.view_models import Asset, Page, Party
from tallystick.services.books.visibility import ControlDetail, Viewer

_ACCOUNT_BYTES: Final = 20


class RestrictionCause(StrEnum):
    """What last changed a restriction."""

    RESTRICT = "restrict"
    SCREENING_HIT = "screening_hit"
    SEIZURE = "seizure"


_CAUSES: Final = {
    NUMBER_OF[Restrict]: RestrictionCause.RESTRICT,
    NUMBER_OF[Seize]: RestrictionCause.SEIZURE,
}


@dataclass(frozen=True, slots=True)
class KnownRestriction:
    """A restriction after one change. It has no flags if that change lifted it."""

    place: Place
    time_ms: int
    cause: RestrictionCause
    actor: Party | None
    """The account that signed the change, or None for a screening hit."""
    participant: int
    bank: str
    customer: bytes | None
    """The customer's pseudonym, if the restriction is on a whole customer."""
    accounts: tuple[bytes, ...]
    """The accounts that it applies to."""
    by_authority: bool
    reference: bytes
    flags: RestrictionFlag
    flags_before: RestrictionFlag
    asset: Asset | None
    amount_minor: int
    """With `asset`, the blocked amount."""
    payee: Party | None
    """For a screening hit, the payee of the rejected payment."""


def restrictions_in_force(
    look: ReadSnapshot, viewer: Viewer, wanted: ControlQuery
) -> Page[KnownRestriction]:
    """Return one page of the restrictions in force, most recently changed first.

    Raises:
        Refused: FOREIGN_ACCOUNT if the query names an account that the viewer may not read.
    """
    table = look.tables.controls.restrictions
    return _page(look, viewer, wanted, [in_force(look, table), table.c.flags != 0])


def restriction_history(
    look: ReadSnapshot, viewer: Viewer, wanted: ControlQuery
) -> Page[KnownRestriction]:
    """Return one page of the changes to restrictions, newest first."""
    return _page(look, viewer, wanted, [])


def restriction_counts(look: ReadSnapshot, viewer: Viewer) -> dict[int, int]:
    """Return the number of restrictions in force at each visible bank that has any."""
    table = look.tables.controls.restrictions
    visible = of_visible_banks(viewer, ControlDetail.RESTRICTIONS, table)
    counted = select(table.c.bank, func.count()).group_by(table.c.bank)
    rows = look.connection.execute(
        counted.where(visible, in_force(look, table), table.c.flags != 0)
    )
    return dict(rows.all())


def _page(
    look: ReadSnapshot, viewer: Viewer, wanted: ControlQuery, conditions: list[ColumnElement[bool]]
) -> Page[KnownRestriction]:
    table = look.tables.controls.restrictions
    conditions.append(of_visible_banks(viewer, ControlDetail.RESTRICTIONS, table))
    if wanted.bank is not None:
        conditions.append(table.c.bank == wanted.bank)
    if wanted.account is not None:
        require_readable_account(look, viewer, wanted.account)
        subjects = [table.c.subject == wanted.account]
        if (customer := customer_of(look, viewer, wanted.account)) is not None:
            subjects.append(
                and_(table.c.subject == customer.pseudonym, table.c.bank == customer.bank)
            )
        conditions.append(or_(*subjects))
    rows, following = versions_page(look, table, conditions, wanted)
    return Page(_restrictions(look, viewer, rows), look.as_of, following)


def _restrictions(
    look: ReadSnapshot, viewer: Viewer, rows: Sequence[Any]
) -> tuple[KnownRestriction, ...]:
    people = parties_by_account(look, (each for row in rows for each in (row.actor, row.creditor)))
    codes, found = assets_by_code(look, (row.asset for row in rows)), []
    for row in rows:
        customer = None if len(row.subject) == _ACCOUNT_BYTES else row.subject
        found.append(
            KnownRestriction(
                place=place_at(row.position),
                time_ms=row.time_ms,
                cause=_CAUSES.get(row.kind, RestrictionCause.SCREENING_HIT),
                actor=people[row.actor] if row.kind in _CAUSES else None,
                participant=row.bank,
                bank=bank_name(look, row.bank),
                customer=customer,
                accounts=accounts_of(look, viewer, row.bank, customer)
                if customer
                else (row.subject,),
                by_authority=row.by_authority,
                reference=row.reference,
                flags=RestrictionFlag(row.flags),
                flags_before=RestrictionFlag(row.flags_before),
                asset=codes.get(row.asset),
                amount_minor=row.amount_minor,
                payee=people.get(row.creditor),
            )
        )
    return tuple(found)
