"""Ledger-wide payment queries, restricted to what the viewer may see.

Covers search across all payments, lookup by position or id, and the combined entries of all the
viewer's accounts, which feed event streams and webhooks.
"""

from collections.abc import Mapping, Sequence
from typing import Any, Final

from sqlalchemy import ColumnElement, Row, Select, or_, select

from tallystick.network.proofs.outcome_checks import ID_NOT_CONSUMED_REASONS
from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import AccountId, PaymentId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.database.blocks.decoded_transactions import INSTRUCTION, SEIZE
from tallystick.services.database.cursor import LedgerPosition
from tallystick.services.database.queries.account_history import (
    build_index_ranges,
    read_customer_entries,
)
from tallystick.services.database.queries.active_limits import list_asset_codes
from tallystick.services.database.queries.filter_sql import (
    admit_gateway_rejections,
    build_filter_conditions,
    build_visibility_conditions,
    should_show_gateway_rejections,
)
from tallystick.services.database.queries.filters import ListView, PaymentQuery
from tallystick.services.database.queries.gaps import require_known_state, require_unused_id
from tallystick.services.database.queries.gateway_rejections import read_filtered_page
from tallystick.services.database.queries.index_ranges import (
    PAYEE,
    PAYER,
    administrative_condition,
    bank_condition,
    counterparty_index_range,
    issuance_condition,
    iter_entry_ranges,
    list_distinct_reasons,
    payment_index_range,
    payment_side_index_range,
    select_legs_by_position,
    settled_condition,
    unsettled_condition,
)
from tallystick.services.database.queries.index_scan import (
    IndexRange,
    RowPage,
    resolve_position_span,
    scan_page,
)
from tallystick.services.database.queries.name_lookup import (
    lookup_account_number,
    lookup_asset_number,
    require_readable_account,
)
from tallystick.services.database.queries.page_cache import (
    PAYMENTS,
    CachedAt,
    find_last_late_opening,
    get_cached_page,
    has_no_activity_since,
    has_rejected_incoming_since,
)
from tallystick.services.database.queries.pending_events import find_pending_event_accounts
from tallystick.services.database.queries.row_mapping import build_history_lines, build_payments
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.shard_access import find_foreign_bank, require_viewer_on_shard
from tallystick.services.database.tables.ledger import id_suffix
from tallystick.services.database.view_models import IndexedPayment, Line, Page
from tallystick.services.database.visibility import Viewer

AFFECTED_PAYMENTS_MAX: Final = 2_000
"""Maximum number of payments for which `find_affected_accounts` lists the affected accounts."""


def list_payments(
    snapshot: ReadSnapshot, viewer: Viewer, payment_query: PaymentQuery
) -> Page[IndexedPayment]:
    """Return one page of the payments that the viewer may see, oldest or newest first."""
    require_viewer_on_shard(snapshot, viewer)

    def find_rows(subquery: PaymentQuery) -> RowPage:
        if viewer.is_customer:
            numbers = (
                lookup_account_number(snapshot, account) for account in sorted(viewer.accounts)
            )
            ranges = build_index_ranges(snapshot, viewer, tuple(numbers), subquery)
        elif viewer.has_no_account_access:
            ranges = []
        else:
            ranges = _build_search_ranges(snapshot, viewer, subquery)
        span = resolve_position_span(snapshot, viewer, subquery)
        return scan_page(snapshot, ranges, span, subquery)

    def is_cache_valid(cached_at: CachedAt) -> bool | None:
        """Return True if the page is complete, False if stale, and None if newer rows may exist."""
        if not viewer.everything and cached_at.height < find_last_late_opening(snapshot):
            return False
        if (
            not isinstance(payment_query.other, bytes)
            or find_foreign_bank(snapshot, [payment_query.other]) is not None
        ):
            return None
        counterparty = lookup_account_number(snapshot, payment_query.other)
        is_inactive = has_no_activity_since(snapshot, (counterparty,), cached_at.height)
        if is_inactive and not has_rejected_incoming_since(
            snapshot, counterparty, cached_at.height
        ):
            return True
        return None

    def read_page(query: PaymentQuery) -> Page[IndexedPayment]:
        return get_cached_page(snapshot, viewer, PAYMENTS, (), query, find_rows, is_cache_valid)

    if should_show_gateway_rejections(viewer, payment_query):
        return read_filtered_page(snapshot, payment_query, read_page)
    return read_page(payment_query)


def list_entries(snapshot: ReadSnapshot, viewer: Viewer, payment_query: PaymentQuery) -> Page[Line]:
    """Return one page of the entries of all accounts that the viewer may read.

    A payment between two such accounts has one line for each, and both are always on the same page.
    Only filters on the payment itself apply.
    """
    require_viewer_on_shard(snapshot, viewer)
    if viewer.is_customer:
        return read_customer_entries(snapshot, viewer, payment_query)
    conditions = (
        None
        if viewer.has_no_account_access
        else build_filter_conditions(snapshot, viewer, payment_query)
    )
    ranges = []
    if conditions is not None:
        columns = snapshot.tables.payments.c
        bank = viewer.bank or 0
        if payment_query.asset is not None:
            conditions.append(columns.asset == lookup_asset_number(snapshot, payment_query.asset))
        payer_conditions = []
        payee_conditions = [settled_condition(snapshot)]
        if not viewer.everything:
            payer_conditions.append(bank_condition(snapshot, columns.payer, bank))
            payee_conditions.append(bank_condition(snapshot, columns.payee, bank))
        ranges = [
            payment_side_index_range(snapshot, PAYER, (), conditions + payer_conditions),
            payment_side_index_range(snapshot, PAYEE, (), conditions + payee_conditions),
        ]
    span = resolve_position_span(snapshot, viewer, payment_query)
    result = scan_page(snapshot, ranges, span, payment_query)
    lines = build_history_lines(snapshot, viewer, result.rows)
    return Page(lines, snapshot.as_of, result.next, result.searched_to)


def find_affected_accounts(
    snapshot: ReadSnapshot, after: LedgerPosition
) -> frozenset[bytes] | None:
    """Return the accounts affected by payments after position `after`.

    Returns None if there are more than `AFFECTED_PAYMENTS_MAX` such payments, or a gap.
    """
    if any(gap.last >= after.height for gap in snapshot.gaps):
        return None
    payments, accounts = snapshot.tables.payments.c, snapshot.tables.accounts.c
    later_rows = snapshot.connection.execute(
        select(payments.payer, payments.payee, payments.status)
        .where(payments.position > after.position)
        .limit(AFFECTED_PAYMENTS_MAX + 1)
    ).all()
    if len(later_rows) > AFFECTED_PAYMENTS_MAX:
        return None
    numbers = {row.payer for row in later_rows}
    numbers |= {row.payee for row in later_rows if row.status == Status.SETTLED} - {None}
    result = snapshot.connection.execute(
        select(accounts.account).where(accounts.number.in_(sorted(numbers)))
    )
    return frozenset(account for (account,) in result) | find_pending_event_accounts(
        snapshot, after
    )


def get_payment(
    snapshot: ReadSnapshot, viewer: Viewer, locator: LedgerPosition | tuple[bytes, bytes]
) -> IndexedPayment:
    """Return the first leg of a payment that the viewer may see. See `get_payment_legs`."""
    return get_payment_legs(snapshot, viewer, locator)[0]


def find_payment_by_key(
    snapshot: ReadSnapshot, viewer: Viewer, payer: AccountId, payment_id: PaymentId
) -> IndexedPayment | None:
    """Return the payment that consumed the payer's idempotency key `payment_id`, whatever its
    outcome, or None if the key is unused.
    """
    try:
        payment = get_payment(snapshot, viewer, (payer, payment_id))
    except Refused as error:
        if error.reason is not RejectReason.NOT_FOUND:
            raise
        return None
    # Anyone can cause a rejection for these reasons, so it does not consume the key.
    return None if payment.reason in ID_NOT_CONSUMED_REASONS else payment


def get_payment_legs(
    snapshot: ReadSnapshot, viewer: Viewer, locator: LedgerPosition | tuple[bytes, bytes]
) -> tuple[IndexedPayment, ...]:
    """Return the visible legs of the payment at a position, or of the newest payment with a given
    (account, id).

    Raises `Refused(NOT_FOUND)` if it does not exist or the viewer may not see it. Ids can be
    guessed, so a lookup by id on an account that the viewer may not read raises FOREIGN_ACCOUNT
    whether or not the id was used, and NOT_READY if it may have been used in a gap.
    """
    if isinstance(locator, LedgerPosition):
        rows = _read_legs(snapshot, [locator.position])
    else:
        rows = snapshot.connection.execute(_select_payment_by_id(snapshot, *locator)).all()
        if rows and rows[0].kind in (INSTRUCTION, SEIZE):
            # A lookup by id returns one row, but these kinds can have several.
            rows = _read_legs(snapshot, [rows[0].position])
    legs = build_payments(snapshot, viewer, rows)
    is_unused = not legs or (bool(snapshot.gaps) and legs[0].reason in ID_NOT_CONSUMED_REASONS)
    if is_unused and not isinstance(locator, LedgerPosition):
        require_readable_account(snapshot, viewer, locator[0])
        require_unused_id(snapshot, *locator)
    if legs:
        return legs
    if isinstance(locator, LedgerPosition):
        require_known_state(snapshot, locator.height)
    raise Refused(RejectReason.NOT_FOUND, "The payment was not found on the certified ledger.")


def load_legs_at(
    snapshot: ReadSnapshot, viewer: Viewer, positions: set[int]
) -> Mapping[int, Sequence[IndexedPayment]]:
    """Return the legs that the viewer may see at each of these positions, in order."""
    if not positions:
        return {}
    legs = dict[int, list[IndexedPayment]]()
    for leg in build_payments(snapshot, viewer, _read_legs(snapshot, sorted(positions))):
        legs.setdefault(leg.place.position, []).append(leg)
    return legs


def _read_legs(snapshot: ReadSnapshot, positions: Sequence[int]) -> Sequence[Row[Any]]:
    query = select_legs_by_position(snapshot.tables)
    return snapshot.connection.execute(query, {"positions": positions}).all()


def _select_payment_by_id(snapshot: ReadSnapshot, account: bytes, payment_id: bytes) -> Select[Any]:
    statement = payment_index_range(snapshot, (), ()).statement
    columns = snapshot.tables.payments.c
    did_not_use_id = columns.reason.in_([reason.number for reason in ID_NOT_CONSUMED_REASONS])
    return (
        statement.where(
            columns.id_end == id_suffix(payment_id),
            columns.id == payment_id,
            columns.payer == lookup_account_number(snapshot, account),
            or_(columns.kind != SEIZE, columns.asset.is_(None)),  # the id is not the holder's
        )
        .order_by(did_not_use_id, columns.position.desc())
        .limit(1)
    )


def _issuance_conditions(
    snapshot: ReadSnapshot, query: PaymentQuery
) -> list[tuple[ColumnElement[bool], ...]]:
    """Return the index conditions for the issuances of each requested asset."""
    codes = list_asset_codes(snapshot) if query.asset is None else (query.asset,)
    columns = snapshot.tables.payments.c
    return [
        (columns.asset == lookup_asset_number(snapshot, code), issuance_condition(snapshot))
        for code in codes
    ]


def _build_search_ranges(
    snapshot: ReadSnapshot, viewer: Viewer, query: PaymentQuery
) -> list[IndexRange]:
    conditions = build_filter_conditions(snapshot, viewer, query)
    if conditions is None:
        return []
    columns = snapshot.tables.payments.c
    counterparty = query.other
    conditions += build_visibility_conditions(snapshot, viewer)
    asset_conditions: list[ColumnElement[bool]] = []
    if query.asset is not None:
        asset_conditions.append(columns.asset == lookup_asset_number(snapshot, query.asset))
    asset_conditions = admit_gateway_rejections(snapshot, viewer, query, asset_conditions)
    if isinstance(counterparty, bytes):
        return _build_account_ranges(snapshot, query, counterparty, conditions, asset_conditions)
    conditions += asset_conditions
    if counterparty is not None:
        involves_bank = or_(
            bank_condition(snapshot, columns.payer, counterparty),
            bank_condition(snapshot, columns.payee, counterparty),
        )
        conditions += admit_gateway_rejections(snapshot, viewer, query, [involves_bank])
    if not query.is_unsettled:
        index_condition_sets: Sequence[tuple[ColumnElement[bool], ...]] = (
            _issuance_conditions(snapshot, query) if query.issues else [()]
        )
        if query.view is ListView.ADMINISTRATIVE:
            index_condition_sets = [(administrative_condition(snapshot),)]
        return [
            payment_index_range(snapshot, index_conditions, conditions)
            for index_conditions in index_condition_sets
        ]
    reasons = list_distinct_reasons(snapshot) if query.reason is None else [query.reason.number]
    if query.reason is not None and should_show_gateway_rejections(viewer, query):
        reasons = sorted({*reasons, RejectReason.SAME_ACCOUNT.number})  # that of markers
    return [
        payment_index_range(
            snapshot, (columns.reason == reason, unsettled_condition(snapshot)), conditions
        )
        for reason in reasons
    ]


def _build_account_ranges(
    snapshot: ReadSnapshot,
    query: PaymentQuery,
    account: bytes,
    conditions: list[ColumnElement[bool]],
    asset_conditions: list[ColumnElement[bool]],
) -> list[IndexRange]:
    payments = snapshot.tables.payments.c
    number = lookup_account_number(snapshot, account)
    is_unsettled = unsettled_condition(snapshot)
    filters = conditions + asset_conditions
    payee_range = payment_index_range(snapshot, (payments.payee == number, is_unsettled), filters)
    if query.is_unsettled:
        payer_range = payment_index_range(
            snapshot, (payments.payer == number, is_unsettled), filters
        )
        return [payee_range, payer_range]
    if find_foreign_bank(snapshot, [account]) is None:
        return [payee_range, *iter_entry_ranges(snapshot, number, query.asset, conditions)]
    # Issuances to another shard's account have no payer entry, so they need their own ranges.
    issue_conditions = [*conditions, payments.payee == number, settled_condition(snapshot)]
    issue_ranges = [
        payment_index_range(snapshot, index_conditions, issue_conditions)
        for index_conditions in _issuance_conditions(snapshot, query)
    ]
    return [payee_range, *issue_ranges, counterparty_index_range(snapshot, number, filters)]
