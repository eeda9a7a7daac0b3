"""Caches result pages and updates them incrementally instead of repeating the search.

Blocks are immutable, so a cached page can only be missing newer rows. Each page is stored with its
height and merged with the rows of later blocks. Payment references and visibility can change, so
they are evaluated on every request. The `cache` package provides the storage.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import lru_cache
from typing import Any, Final, Generic, TypeVar

import msgspec
from sqlalchemy import Select, Table, and_, bindparam, exists, func, literal_column, or_, select

from tallystick.common.errors import require_present
from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.transactions import OpenAccount
from tallystick.network.wire.transactions.codec import NUMBER_BY_KIND
from tallystick.services.database.cursor import (
    INDEX_MAX,
    LedgerPosition,
    decode_position,
    last_block_position,
)
from tallystick.services.database.queries.filters import PaymentQuery
from tallystick.services.database.queries.index_scan import RowPage, truncate_page
from tallystick.services.database.queries.row_mapping import (
    LINE_PARTIES,
    PAYMENT_PARTIES,
    AnyRow,
    ResolvedNames,
    build_history_lines,
    build_payments,
    resolve_names,
)
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.view_models import Asset, IndexedPayment, Line, Page, Party
from tallystick.services.database.visibility import Viewer

R = TypeVar("R")
T = TypeVar("T", Line, IndexedPayment)

ACTIVITY_CHECK_ACCOUNTS_MAX: Final = 4
"""Maximum number of accounts in a query for which it is worth checking each for new activity."""
ADVANCE_AFTER_BLOCKS: Final = 10
"""Number of blocks without new rows after which a cached page's height is advanced.

This avoids scanning those blocks again.
"""
REFRESH_AFTER_BLOCKS: Final = 200
"""Age in blocks after which a cached search is rerun, because updating it would cost as much."""
LATE_OPENING_BLOCKS_MAX: Final = 100
"""Maximum number of blocks scanned for late openings.

Beyond that, a late opening is assumed. This causes cache misses but never wrong results.
"""


class _Row(msgspec.Struct, array_like=True, gc=False):
    """A cached row, with the same columns and order as the index range queries."""

    position: int
    kind: int
    payer: int
    payee: int | None
    asset: int | None
    amount_minor: int | None
    status: int
    reason: int
    cause: int
    id: bytes
    findings: bytes | None
    request: bytes | None
    leg: int
    time_ms: int


class PaymentRow(_Row, array_like=True, gc=False):
    side: int


class EntryRow(_Row, array_like=True, gc=False):
    account: int
    side: int
    other: int | None
    moved_minor: int
    balance_minor: int


class CachedAt(msgspec.Struct, array_like=True):
    """The latest indexed block at the time a result was cached."""

    height: int
    time_ms: int


class CachedPage(msgspec.Struct, Generic[R], array_like=True):
    """A cached page: its rows, and the accounts and assets that they refer to.

    The accounts and assets are included because internal numbers differ between databases.
    """

    since: CachedAt
    rows: list[R]
    people: dict[int, Party]
    codes: dict[int, Asset]
    next: int | None
    searched_to: int | None


@dataclass(frozen=True, slots=True)
class Listing(Generic[T]):
    """Describes how to decode the cached rows of one kind of list (account history or payments) and
    convert them to results.
    """

    name: str
    decoder: msgspec.msgpack.Decoder[CachedPage[Any]]
    parties: Sequence[str]
    build_items: Callable[[ReadSnapshot, Viewer, Sequence[AnyRow], ResolvedNames], tuple[T, ...]]


LINES: Final = Listing(
    "lines", msgspec.msgpack.Decoder(CachedPage[EntryRow]), LINE_PARTIES, build_history_lines
)
PAYMENTS: Final = Listing(
    "payments", msgspec.msgpack.Decoder(CachedPage[PaymentRow]), PAYMENT_PARTIES, build_payments
)


def get_cached_page(
    snapshot: ReadSnapshot,
    viewer: Viewer,
    listing: Listing[T],
    accounts: Sequence[bytes],
    query: PaymentQuery,
    find_rows: Callable[[PaymentQuery], RowPage],
    is_cache_valid: Callable[[CachedAt], bool | None],
) -> Page[T]:
    """Return one page of query results, from the cache where possible and otherwise from the
    database.

    The page is the one that `find(wanted)` would produce. `is_cache_valid` checks a cached result.
    It returns True if the result is still complete, None if newer rows may exist, and False if the
    result must not be used.
    """

    def build_page(scan: RowPage, *parts: tuple[Sequence[AnyRow], ResolvedNames]) -> Page[T]:
        lines = [
            line
            for rows, names in parts
            for line in listing.build_items(snapshot, viewer, rows, names)
        ]
        return Page(tuple(lines), snapshot.as_of, scan.next, scan.searched_to)

    cache = snapshot.cache
    filters_by_bank = isinstance(query.other, int) or query.payer_bank is not None
    if cache is None or query.id is not None or filters_by_bank:
        # Not cacheable: references change, and an account may be opened after it is first
        # mentioned.
        result = find_rows(query)
        names = resolve_names(snapshot, result.rows, listing.parties)
        return build_page(result, (result.rows, names))
    cache_key = _cache_key(snapshot, viewer, listing.name, accounts, query)

    def cache_and_build_page(result: RowPage, names: ResolvedNames) -> Page[T]:
        if _should_cache_page(snapshot, accounts, query, result, names):
            cache.store(cache_key, _encode_page(snapshot, result, names))
        return build_page(result, (result.rows, names))

    def update_cached_page(encoded: bytes) -> Page[T] | None:
        """Extend a cached page with any newer rows. Return None if it cannot be used."""
        cached_page = _decode_page(listing, encoded)
        if cached_page is None or cached_page.since.height > snapshot.as_of.height:
            return None
        cached_rows, cached_names = _unpack_cached_page(cached_page)
        height = snapshot.as_of.height
        is_valid = _validate_cached_page(
            height, accounts, query, cached_page.since, cached_rows.next, is_cache_valid
        )
        if is_valid is False:
            return None
        if is_valid:
            return build_page(cached_rows, (cached_rows.rows, cached_names))
        age_in_blocks = height - cached_page.since.height
        if not accounts and age_in_blocks > REFRESH_AFTER_BLOCKS:
            return None
        cached_end = LedgerPosition(cached_page.since.height, INDEX_MAX)
        after = cached_end if query.after is None else max(cached_end, query.after)
        new_rows = find_rows(replace(query, after=after))
        names = resolve_names(snapshot, new_rows.rows, listing.parties)
        is_unchanged = not new_rows.rows and new_rows.next is None
        if is_unchanged and age_in_blocks > ADVANCE_AFTER_BLOCKS:
            cached_page.since = CachedAt(height, snapshot.as_of.time_ms)
            cache.store(cache_key, msgspec.msgpack.encode(cached_page))
        if query.newest_first and new_rows.next is not None:
            return cache_and_build_page(new_rows, names)  # the new rows alone fill a page
        parts = [(new_rows, names), (cached_rows, cached_names)]
        if not query.newest_first:
            parts.reverse()
        return build_page(*_merge_pages(parts, query.limit))

    page = cache.lookup(cache_key, update_cached_page)
    if page is None:
        result = find_rows(query)
        page = cache_and_build_page(result, resolve_names(snapshot, result.rows, listing.parties))
    return page


def _should_cache_page(
    snapshot: ReadSnapshot,
    accounts: Sequence[bytes],
    query: PaymentQuery,
    result: RowPage,
    names: ResolvedNames,
) -> bool:
    cached_at = CachedAt(snapshot.as_of.height, snapshot.as_of.time_ms)
    filled_immediately = not accounts and result.searched_to is None and result.next is not None
    if filled_immediately and not _is_page_final(cached_at, result.next, query):
        # A search that fills its page immediately costs no more than checking for new rows.
        return False
    return _is_cacheable(snapshot, result.rows, names)


def _unpack_cached_page(cached: CachedPage[AnyRow]) -> tuple[RowPage, ResolvedNames]:
    """Return a cached page's rows, and the accounts and assets that they refer to."""
    cursors = (
        None if position is None else decode_position(position)
        for position in (cached.next, cached.searched_to)
    )
    return RowPage(cached.rows, *cursors), ResolvedNames(cached.people, cached.codes)


def _validate_cached_page(
    height: int,
    accounts: Sequence[bytes],
    query: PaymentQuery,
    cached_at: CachedAt,
    next_cursor: LedgerPosition | None,
    is_cache_valid: Callable[[CachedAt], bool | None],
) -> bool | None:
    """Return True if a page is complete, None if newer rows may exist, and False if it is stale."""
    is_final = cached_at.height == height or _is_page_final(cached_at, next_cursor, query)
    # Search results can change without a new payment, but an account's history cannot.
    if is_final and (accounts or cached_at.height == height):
        return True
    is_valid = is_cache_valid(cached_at)
    if is_valid is None and is_final:
        return True
    return is_valid


def _cache_key(
    snapshot: ReadSnapshot,
    viewer: Viewer,
    name: str,
    accounts: Sequence[bytes],
    query: PaymentQuery,
) -> bytes:
    """Return the cache key: everything that the result depends on, except the height.

    An upper bound beyond the latest block is treated as no bound.
    """
    before, to_ms = query.before, query.to_ms
    if before is not None and before.height > snapshot.as_of.height:
        before = None
    if to_ms is not None and to_ms > snapshot.as_of.time_ms:
        to_ms = None
    permissions = viewer.everything, viewer.participant, sorted(viewer.accounts)
    positions = [None if cursor is None else cursor.position for cursor in (query.after, before)]
    reason = None if query.reason is None else query.reason.number
    filters = (query.asset, query.other, query.amount_min, query.amount_max, query.status)
    times = query.from_ms, to_ms, query.issues, query.markers.value, query.view.value
    paging = query.newest_first, query.limit
    return msgspec.msgpack.encode(
        (
            name,
            snapshot.tables.generation,
            permissions,
            accounts,
            positions,
            times,
            filters,
            reason,
            paging,
        )
    )


def _is_page_final(
    cached_at: CachedAt, next_cursor: LedgerPosition | None, query: PaymentQuery
) -> bool:
    """Return whether no block after `cached_at` can add rows to a cached page."""
    if not query.newest_first and next_cursor is not None:
        return True
    if query.before is not None and query.before.height <= cached_at.height:
        return True
    return query.to_ms is not None and query.to_ms <= cached_at.time_ms


def _merge_pages(
    parts: Sequence[tuple[RowPage, ResolvedNames]], limit: int
) -> tuple[RowPage, *tuple[tuple[Sequence[AnyRow], ResolvedNames], ...]]:
    """Merge two consecutive result pages into one page of limited size.

    Also return the rows that were kept from each page, with the accounts and assets that they refer
    to.
    """
    (first_page, first_names), (second_page, second_names) = parts
    page = truncate_page([*first_page.rows, *second_page.rows], limit, stop_position=None)
    if page.next is None:
        page = RowPage(page.rows, second_page.next, second_page.searched_to)
    split = len(first_page.rows)
    return page, (page.rows[:split], first_names), (page.rows[split:], second_names)


def _is_cacheable(snapshot: ReadSnapshot, rows: Sequence[AnyRow], names: ResolvedNames) -> bool:
    """Return whether the rows can be cached, which requires that all their accounts and assets
    exist.

    A missing account or asset may be created later, which would change its bank or decimal places.
    """
    if any(party.participant is None for party in names.parties.values()):
        return False
    if all(row.status == Status.SETTLED for row in rows):
        return True
    table = snapshot.tables.assets.c
    unknown_assets_query = select(func.count()).where(
        table.number.in_(names.assets), table.exponent.is_(None)
    )
    return not snapshot.connection.scalar(unknown_assets_query)


def _encode_page(snapshot: ReadSnapshot, result: RowPage, names: ResolvedNames) -> bytes:
    return msgspec.msgpack.encode(
        CachedPage(
            since=CachedAt(snapshot.as_of.height, snapshot.as_of.time_ms),
            rows=[tuple(row) for row in result.rows],
            people=dict(names.parties),
            codes=dict(names.assets),
            next=None if result.next is None else result.next.position,
            searched_to=None if result.searched_to is None else result.searched_to.position,
        )
    )


def _decode_page(listing: Listing[T], encoded: bytes) -> CachedPage[AnyRow] | None:
    try:
        return listing.decoder.decode(encoded)
    except msgspec.MsgspecError:
        return None


def has_no_activity_since(snapshot: ReadSnapshot, accounts: Sequence[int], height: int) -> bool:
    """Return True if a quick check shows that these accounts have no entries after block
    `height`.
    """
    if len(accounts) > ACTIVITY_CHECK_ACCOUNTS_MAX:
        return False
    newest_query = _select_newest_entry(snapshot.tables.entries)
    return all(
        (snapshot.connection.scalar(newest_query, {"account": account}) or 0)
        <= last_block_position(height)
        for account in accounts
    )


@lru_cache(maxsize=4)
def _select_newest_entry(entries: Table) -> Select[Any]:
    """Build the query for the position of an account's newest entry, with one seek per asset."""
    asset = entries.c.asset
    is_own_entry = entries.c.account == bindparam("account")
    held_assets = (
        select(func.min(asset).label("asset")).where(is_own_entry).cte("held", recursive=True)
    )
    next_asset = (
        select(func.min(asset)).where(is_own_entry, asset > held_assets.c.asset).scalar_subquery()
    )
    held_assets = held_assets.union_all(select(next_asset).where(held_assets.c.asset.is_not(None)))
    newest_position = select(func.max(entries.c.position)).where(
        is_own_entry, asset == held_assets.c.asset
    )
    # Without `correlate`, this would join `held` and read all of the account's entries.
    newest_per_asset = select(
        newest_position.correlate(held_assets).scalar_subquery().label("newest")
    ).select_from(held_assets)
    return select(func.max(newest_per_asset.subquery().c.newest))


def has_rejected_incoming_since(snapshot: ReadSnapshot, account: int, height: int) -> bool:
    """Return whether a payment to this account was rejected after block `height`.

    A rejected payment has an entry only in the payer's account.
    """
    result = snapshot.connection.execute(
        _select_newest_rejection(snapshot.tables.payments), {"account": account}
    )
    return (result.scalar() or 0) > last_block_position(height)


@lru_cache(maxsize=4)
def _select_newest_rejection(payments: Table) -> Select[Any]:
    is_rejected = payments.c.reason != literal_column("0")  # must match the index predicate exactly
    is_payee = payments.c.payee == bindparam("account")
    return select(func.max(payments.c.position)).where(is_payee, is_rejected)


def find_last_late_opening(snapshot: ReadSnapshot) -> int:
    """Return the height of the latest block that may have opened an account which an earlier,
    rejected payment had mentioned. Search results cached before that block may be incomplete.

    Once such an account is opened, its bank may see those payments. Each block is scanned once.
    """
    cache = require_present(
        snapshot.cache, "late openings are tracked only when the query cache is enabled"
    )
    height = snapshot.as_of.height
    generation = snapshot.tables.generation
    cached_generation, scanned_height, late_height = cache.late_opening_scan
    if cached_generation != generation or height - scanned_height > LATE_OPENING_BLOCKS_MAX:
        # Skip the scan, and assume that the latest block has a late opening.
        late_height = scanned_height = height
    if height > scanned_height:
        params = {"after": last_block_position(scanned_height), "to": last_block_position(height)}
        position = snapshot.connection.execute(
            _select_late_opening(snapshot.tables.payments), params
        ).scalar()
        if position is not None:
            late_height = decode_position(position).height
        scanned_height = height
    cache.late_opening_scan = generation, scanned_height, late_height
    return late_height


@lru_cache(maxsize=4)
def _select_late_opening(payments: Table) -> Select[Any]:
    """Build the query that finds accounts opened after a rejected payment had mentioned them. It
    returns the position of the latest such opening within a range of ledger positions.
    """
    opening = payments.c
    earlier_payment = payments.alias("earlier").c
    # Payer and payee each have a partial index of rejected payments. Match its predicate exactly.
    is_earlier_rejection = and_(
        earlier_payment.reason != literal_column("0"), earlier_payment.position < opening.position
    )
    was_mentioned = [
        exists().where(side == opening.payee, is_earlier_rejection)
        for side in (earlier_payment.payer, earlier_payment.payee)
    ]
    return select(func.max(opening.position)).where(
        opening.position > bindparam("after"),
        opening.position <= bindparam("to"),
        opening.kind == NUMBER_BY_KIND[OpenAccount],
        or_(*was_mentioned),
    )
