"""Ledger-wide payment queries, restricted to what the viewer may see.

Covers search across all payments, lookup by position or id, and the combined entries of all the
viewer's accounts, which feed event streams and webhooks.
"""

from dataclasses import replace
from typing import Any, Final

from sqlalchemy import ColumnElement, Select, or_, select

from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.cursor import Place, place_at
from tallystick.services.books.markers import rejection_condition
from tallystick.services.books.projection.decoded_transactions import INSTRUCTION, SEIZE
from tallystick.services.books.queries.account_history import own_entries, ranges_of
from tallystick.services.books.queries.active_limits import asset_codes
from tallystick.services.books.queries.filter_sql import (
    filter_conditions,
    shows_rejections,
    visibility_conditions,
)
from tallystick.services.books.queries.filters import PaymentQuery
from tallystick.services.books.queries.index_ranges import (
    PAYEE,
    PAYER,
    counterparty_range,
    distinct_reasons,
    entry_ranges,
    issued,
    of_bank,
    payment_range,
    settled,
    side_range,
    unsettled,
)
from tallystick.services.books.queries.index_scan import FoundRows, IndexRange, search, span_of
from tallystick.services.books.queries.late_opened_accounts import last_late_opening
from tallystick.services.books.queries.name_lookup import (
    account_number,
    asset_number,
    require_readable_account,
)
from tallystick.services.books.queries.page_cache import (
    PAYMENTS,
    CachedAt,
    cached_page,
    has_no_activity_since,
    has_rejected_incoming_since,
)
from tallystick.services.books.queries.pending_events import notified_accounts
from tallystick.services.books.queries.row_mapping import lines_of, payments_of
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.shard_access import foreign_bank, require_viewer
from tallystick.services.books.tables import id_end
from tallystick.services.books.view_models import KnownPayment, Line, Page
from tallystick.services.books.visibility import Viewer

TOUCHED_MAX: Final = 2_000
"""Maximum number of payments for which `affected_accounts` lists the affected accounts."""
_REASONS_NOT_USING_ID: Final = (
    RejectReason.UNKNOWN_ACCOUNT,
    RejectReason.WRONG_KEYS,
    RejectReason.ID_TAKEN,
)
"""Rejections that do not consume the idempotency key, which may belong to another payment."""


def payments(look: ReadSnapshot, viewer: Viewer, wanted: PaymentQuery) -> Page[KnownPayment]:
    """Return one page of the payments that the viewer may see, oldest or newest first."""
    require_viewer(look, viewer)

    def find(part: PaymentQuery) -> FoundRows:
        if viewer.is_customer:
            numbers = (account_number(look, account) for account in sorted(viewer.accounts))
            ranges = ranges_of(look, viewer, tuple(numbers), part)
        else:
            ranges = [] if viewer.sees_nothing else _ranges(look, viewer, part)
        return search(look, ranges, span_of(look, viewer, part), part)

    def holds(kept: CachedAt) -> bool | None:
        if not viewer.everything and kept.height < last_late_opening(look):
            return False
        if not isinstance(wanted.other, bytes) or foreign_bank(look, [wanted.other]) is not None:
            return None
        other = account_number(look, wanted.other)
        quiet = has_no_activity_since(look, (other,), kept.height)
        return True if quiet and not has_rejected_incoming_since(look, other, kept.height) else None

    page = cached_page(look, viewer, PAYMENTS, (), wanted, find, holds)
    if wanted.asset is None or not shows_rejections(viewer, wanted):
        return page
    in_asset = (line for line in page.lines if line.asset and line.asset.code == wanted.asset)
    return replace(page, lines=tuple(in_asset))


def entries(look: ReadSnapshot, viewer: Viewer, wanted: PaymentQuery) -> Page[Line]:
    """Return one page of the entries of all accounts that the viewer may read.

    A payment between two such accounts has one line for each, and both are always on the same page.
    Only filters on the payment itself apply.
    """
    require_viewer(look, viewer)
    if viewer.is_customer:
        return own_entries(look, viewer, wanted)
    conditions = None if viewer.sees_nothing else filter_conditions(look, viewer, wanted)
    ranges = []
    if conditions is not None:
        rows, bank = look.tables.payments.c, viewer.bank or 0
        if wanted.asset is not None:
            conditions.append(rows.asset == asset_number(look, wanted.asset))
        everybody = viewer.everything
        payers = [] if everybody else [of_bank(look, rows.payer, bank)]
        payees = [settled(look)] if everybody else [settled(look), of_bank(look, rows.payee, bank)]
        ranges = [
            side_range(look, PAYER, (), conditions + payers),
            side_range(look, PAYEE, (), conditions + payees),
        ]
    found = search(look, ranges, span_of(look, viewer, wanted), wanted)
    return Page(lines_of(look, viewer, found.rows), look.as_of, found.next, found.searched_to)


def affected_accounts(look: ReadSnapshot, after: Place) -> frozenset[bytes] | None:
    """Return the accounts affected by payments after position `after`.

    Returns None if there are more than `TOUCHED_MAX` such payments.
    """
    rows, accounts = look.tables.payments.c, look.tables.accounts.c
    behind = look.connection.execute(
        select(rows.payer, rows.payee, rows.status)
        .where(rows.position > after.position)
        .limit(TOUCHED_MAX + 1)
    ).all()
    if len(behind) > TOUCHED_MAX:
        return None
    numbers = {row.payer for row in behind}
    numbers |= {row.payee for row in behind if row.status == Status.SETTLED} - {None}
    found = look.connection.execute(
        select(accounts.account).where(accounts.number.in_(sorted(numbers)))
    )
    return frozenset(account for (account,) in found) | notified_accounts(look, after)


def payment(look: ReadSnapshot, viewer: Viewer, which: Place | tuple[bytes, bytes]) -> KnownPayment:
    """Return the first leg of a payment that the viewer may see. See `payment_legs`."""
    return payment_legs(look, viewer, which)[0]


def payment_legs(
    look: ReadSnapshot, viewer: Viewer, which: Place | tuple[bytes, bytes]
) -> tuple[KnownPayment, ...]:
    """Return the visible legs of the payment at a position, or of the newest payment with a given
    (account, id).

    Raises `Refused(NOT_FOUND)` if it does not exist or the viewer may not see it. Ids can be
    guessed, so a lookup by id on an account that the viewer may not read raises FOREIGN_ACCOUNT
    whether or not the id was used.
    """
    rows = look.connection.execute(_one(look, which)).all()
    if rows and not isinstance(which, Place) and rows[0].kind in (INSTRUCTION, SEIZE):
        rows = look.connection.execute(_one(look, place_at(rows[0].position))).all()
    if seen := payments_of(look, viewer, rows):
        return seen
    if not isinstance(which, Place):
        require_readable_account(look, viewer, which[0])
    raise Refused(RejectReason.NOT_FOUND, "The payment was not found on the certified ledger.")


def _one(look: ReadSnapshot, which: Place | tuple[bytes, bytes]) -> Select[Any]:
    rows, columns = payment_range(look, (), ()).found, look.tables.payments.c
    if isinstance(which, Place):
        return rows.where(columns.position == which.position).order_by(columns.leg)
    account, id_ = which
    not_its_own = columns.reason.in_([reason.number for reason in _REASONS_NOT_USING_ID])
    return (
        rows.where(
            columns.id_end == id_end(id_),
            columns.id == id_,
            columns.payer == account_number(look, account),
            or_(columns.kind != SEIZE, columns.asset.is_(None)),  # the id is not the holder's
        )
        .order_by(not_its_own, columns.position.desc())
        .limit(1)
    )


def _issues_of(look: ReadSnapshot, wanted: PaymentQuery) -> list[tuple[ColumnElement[bool], ...]]:
    """Return the SQL conditions that select asset issuances, with one set of conditions per
    requested asset.
    """
    codes = asset_codes(look) if wanted.asset is None else (wanted.asset,)
    rows = look.tables.payments.c
    return [(rows.asset == asset_number(look, code), issued(look)) for code in codes]


def _ranges(look: ReadSnapshot, viewer: Viewer, wanted: PaymentQuery) -> list[IndexRange]:
    """Return the index ranges to scan for a bank's or a supervisor's query."""
    conditions = filter_conditions(look, viewer, wanted)
    if conditions is None:
        return []
    rows, other = look.tables.payments.c, wanted.other
    conditions += visibility_conditions(look, viewer)
    of_asset: list[ColumnElement[bool]] = []
    if wanted.asset is not None:
        of_asset.append(rows.asset == asset_number(look, wanted.asset))
        if shows_rejections(viewer, wanted):  # their real asset is checked in their messages
            of_asset = [or_(*of_asset, rejection_condition(look.tables.payments))]
    if isinstance(other, bytes):
        number, failed = account_number(look, other), unsettled(look)
        found = [payment_range(look, (rows.payee == number, failed), conditions + of_asset)]
        if wanted.is_unsettled:
            paid = payment_range(look, (rows.payer == number, failed), conditions + of_asset)
            return [*found, paid]
        if foreign_bank(look, [other]) is not None:
            issues = [*conditions, rows.payee == number, settled(look)]  # they have no payer entry
            found += [payment_range(look, each, issues) for each in _issues_of(look, wanted)]
            return [*found, counterparty_range(look, number, conditions + of_asset)]
        return [*found, *entry_ranges(look, number, wanted.asset, conditions)]
    conditions += of_asset
    if other is not None:
        conditions.append(or_(of_bank(look, rows.payer, other), of_bank(look, rows.payee, other)))
    if not wanted.is_unsettled:
        within = _issues_of(look, wanted) if wanted.issues else [()]
        return [payment_range(look, each, conditions) for each in within]
    reasons = distinct_reasons(look) if wanted.reason is None else [wanted.reason.number]
    return [
        payment_range(look, (rows.reason == reason, unsettled(look)), conditions)
        for reason in reasons
    ]
