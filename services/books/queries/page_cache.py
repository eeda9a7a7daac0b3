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
from sqlalchemy import Select, Table, bindparam, func, literal_column, select

from tallystick.network.proofs.receipts import Status
from tallystick.services.books.cursor import INDEX_MAX, Place, last_position_in, place_at
from tallystick.services.books.queries.filters import PaymentQuery
from tallystick.services.books.queries.index_scan import FoundRows, truncate_page
from tallystick.services.books.queries.row_mapping import (
    LINE_PARTIES,
    PAYMENT_PARTIES,
    AnyRow,
    ResolvedNames,
    lines_of,
    names_of,
    payments_of,
)
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.view_models import Asset, KnownPayment, Line, Page, Party
from tallystick.services.books.visibility import Viewer

R = TypeVar("R")
T = TypeVar("T", Line, KnownPayment)

QUIET_ACCOUNTS_MAX: Final = 4
"""Maximum number of accounts in a query for which it is worth checking each for new activity."""
MOVED_AFTER: Final = 10
"""Number of blocks without new rows after which a cached page's height is advanced.

This avoids scanning those blocks again.
"""
RENEWED_AFTER: Final = 200
"""Age in blocks after which a cached search is rerun, because updating it would cost as much."""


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
    show: Callable[[ReadSnapshot, Viewer, Sequence[AnyRow], ResolvedNames], tuple[T, ...]]


LINES: Final = Listing(
    "lines", msgspec.msgpack.Decoder(CachedPage[EntryRow]), LINE_PARTIES, lines_of
)
PAYMENTS: Final = Listing(
    "payments", msgspec.msgpack.Decoder(CachedPage[PaymentRow]), PAYMENT_PARTIES, payments_of
)


def cached_page(
    look: ReadSnapshot,
    viewer: Viewer,
    listing: Listing[T],
    accounts: Sequence[bytes],
    wanted: PaymentQuery,
    find: Callable[[PaymentQuery], FoundRows],
    holds: Callable[[CachedAt], bool | None],
) -> Page[T]:
    """Return one page of query results, from the cache where possible and otherwise from the
    database.

    The page is the one that `find(wanted)` would produce. `holds` checks a cached result. It
    returns True if the result is still complete, None if newer rows may exist, and False if the
    result must not be used.
    """

    def shown(found: FoundRows, *parts: tuple[Sequence[AnyRow], ResolvedNames]) -> Page[T]:
        lines = [line for rows, names in parts for line in listing.show(look, viewer, rows, names)]
        return Page(tuple(lines), look.as_of, found.next, found.searched_to)

    memory = look.memory
    names_a_bank = isinstance(wanted.other, int) or wanted.payer_bank is not None
    if memory is None or wanted.id is not None or names_a_bank:
        # Not cacheable: references change, and an account may be opened after it is first
        # mentioned.
        found = find(wanted)
        return shown(found, (found.rows, names_of(look, found.rows, listing.parties)))
    question = _cache_key(look, viewer, listing.name, accounts, wanted)

    def kept_now(found: FoundRows, names: ResolvedNames) -> Page[T]:
        now = CachedAt(look.as_of.height, look.as_of.time_ms)
        quick = not accounts and found.searched_to is None and found.next is not None
        if quick and not _is_complete(now, found.next, wanted):
            # a search that fills its page immediately costs no more than checking for new rows
            pass
        elif _is_cacheable(look, found.rows, names):
            memory.keep(question, _encoded(look, found, names))
        return shown(found, (found.rows, names))

    def fits(answer: bytes) -> Page[T] | None:
        kept = _decoded(listing, answer)
        if kept is None or kept.since.height > look.as_of.height:
            return None
        ends = (None if each is None else place_at(each) for each in (kept.next, kept.searched_to))
        old, old_names = FoundRows(kept.rows, *ends), ResolvedNames(kept.people, kept.codes)
        height = look.as_of.height
        over = kept.since.height == height or _is_complete(kept.since, old.next, wanted)
        # Search results can change without a new payment, but an account's history cannot.
        held = True if over and (accounts or kept.since.height == height) else holds(kept.since)
        if held is False:
            return None
        if held or over:
            return shown(old, (old.rows, old_names))
        if not accounts and height - kept.since.height > RENEWED_AFTER:
            return None
        behind = Place(kept.since.height, INDEX_MAX)
        after = behind if wanted.after is None else max(behind, wanted.after)
        new = find(replace(wanted, after=after))
        names = names_of(look, new.rows, listing.parties)
        if not new.rows and new.next is None and height - kept.since.height > MOVED_AFTER:
            kept.since = CachedAt(height, look.as_of.time_ms)
            memory.keep(question, msgspec.msgpack.encode(kept))
        if wanted.newest_first and new.next is not None:
            return kept_now(new, names)  # the new rows alone fill a page
        parts = [(new, names), (old, old_names)]
        return shown(*_joined(parts if wanted.newest_first else parts[::-1], wanted.limit))

    page = memory.recall(question, fits)
    if page is None:
        found = find(wanted)
        page = kept_now(found, names_of(look, found.rows, listing.parties))
    return page


def _cache_key(
    look: ReadSnapshot, viewer: Viewer, name: str, accounts: Sequence[bytes], wanted: PaymentQuery
) -> bytes:
    """Return the cache key: everything that the result depends on, except the height.

    An upper bound beyond the latest block is treated as no bound.
    """
    before, to_ms = wanted.before, wanted.to_ms
    if before is not None and before.height > look.as_of.height:
        before = None
    if to_ms is not None and to_ms > look.as_of.time_ms:
        to_ms = None
    rights = viewer.everything, viewer.participant, sorted(viewer.accounts)
    places = [None if place is None else place.position for place in (wanted.after, before)]
    reason = None if wanted.reason is None else wanted.reason.number
    filters = (wanted.asset, wanted.other, wanted.amount_min, wanted.amount_max, wanted.status)
    times = wanted.from_ms, to_ms, wanted.issues, wanted.markers.value
    page = wanted.newest_first, wanted.limit
    return msgspec.msgpack.encode(
        (name, look.tables.generation, rights, accounts, places, times, filters, reason, page)
    )


def _is_complete(since: CachedAt, next_: Place | None, wanted: PaymentQuery) -> bool:
    """Return whether a cached page is final, meaning that later blocks cannot add rows to it.

    `since` is the block at which the page was cached, and `next_` is its cursor to the next page.
    """
    if not wanted.newest_first and next_ is not None:
        return True
    if wanted.before is not None and wanted.before.height <= since.height:
        return True
    return wanted.to_ms is not None and wanted.to_ms <= since.time_ms


def _joined(
    parts: Sequence[tuple[FoundRows, ResolvedNames]], limit: int
) -> tuple[FoundRows, *tuple[tuple[Sequence[AnyRow], ResolvedNames], ...]]:
    """Merge two consecutive result pages into one page of limited size.

    Also return the rows that were kept from each page, with the accounts and assets that they refer
    to.
    """
    (first, first_names), (then, then_names) = parts
    page = truncate_page([*first.rows, *then.rows], limit, None)
    if page.next is None:
        page = FoundRows(page.rows, then.next, then.searched_to)
    end = len(first.rows)
    return page, (page.rows[:end], first_names), (page.rows[end:], then_names)


def _is_cacheable(look: ReadSnapshot, rows: Sequence[AnyRow], names: ResolvedNames) -> bool:
    """Return whether the rows can be cached, which requires that all their accounts and assets
    exist.

    A missing account or asset may be created later, which would change its bank or decimal places.
    """
    if any(party.participant is None for party in names.people.values()):
        return False
    if all(row.status == Status.SETTLED for row in rows):
        return True
    table = look.tables.assets.c
    unknown = select(func.count()).where(table.number.in_(names.codes), table.exponent.is_(None))
    return not look.connection.scalar(unknown)


def _encoded(look: ReadSnapshot, found: FoundRows, names: ResolvedNames) -> bytes:
    return msgspec.msgpack.encode(
        CachedPage(
            since=CachedAt(look.as_of.height, look.as_of.time_ms),
            rows=[tuple(row) for row in found.rows],
            people=dict(names.people),
            codes=dict(names.codes),
            next=None if found.next is None else found.next.position,
            searched_to=None if found.searched_to is None else found.searched_to.position,
        )
    )


def _decoded(listing: Listing[T], answer: bytes) -> CachedPage[AnyRow] | None:
    """Decode a cached page, or return None if the bytes are invalid."""
    try:
        return listing.decoder.decode(answer)
    except msgspec.MsgspecError:
        return None


def has_no_activity_since(look: ReadSnapshot, accounts: Sequence[int], height: int) -> bool:
    """Return True if a quick check shows that these accounts have no entries after block
    `height`.
    """
    if len(accounts) > QUIET_ACCOUNTS_MAX:
        return False
    newest = _newest_entry(look.tables.entries)
    return all(
        (look.connection.scalar(newest, {"account": account}) or 0) <= last_position_in(height)
        for account in accounts
    )


@lru_cache(maxsize=4)
def _newest_entry(entries: Table) -> Select[Any]:
    """Build the query for the position of an account's newest entry, with one seek per asset."""
    asset, own = entries.c.asset, entries.c.account == bindparam("account")
    held = select(func.min(asset).label("asset")).where(own).cte("held", recursive=True)
    after = select(func.min(asset)).where(own, asset > held.c.asset).scalar_subquery()
    held = held.union_all(select(after).where(held.c.asset.is_not(None)))
    newest = select(func.max(entries.c.position)).where(own, asset == held.c.asset)
    # Without `correlate`, this would join `held` and read all of the account's entries.
    of_each = select(newest.correlate(held).scalar_subquery().label("newest")).select_from(held)
    return select(func.max(of_each.subquery().c.newest))


def has_rejected_incoming_since(look: ReadSnapshot, account: int, height: int) -> bool:
    """Return whether a payment to this account was rejected after block `height`.

    A rejected payment has an entry only in the payer's account.
    """
    newest = look.connection.execute(_refused_to(look.tables.payments), {"account": account})
    return (newest.scalar() or 0) > last_position_in(height)


@lru_cache(maxsize=4)
def _refused_to(payments: Table) -> Select[Any]:
    refused = payments.c.reason != literal_column("0")  # must match the index predicate exactly
    own = payments.c.payee == bindparam("account")
    return select(func.max(payments.c.position)).where(own, refused)
