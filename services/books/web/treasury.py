"""Treasury page: an account's available funds, recent activity and rejected payments.

It is the home page for a bank's root account, and also the overview of any other account.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from functools import lru_cache
from typing import Final

from aiohttp import web

from tallystick.network.proofs.payment_details import parse_account
from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.genesis import Genesis, account_id, chain_of, genesis_hash
from tallystick.network.wire.ids import ParticipantId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.queries import (
    PaymentQuery,
    curve,
    history,
    payment,
    period_between,
    positions,
    statement,
    usage,
)
from tallystick.services.books.queries.name_lookup import parties, require_readable_account
from tallystick.services.books.queries.turnover import Turnover, turnover
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.unknown_entries import EntryStatus
from tallystick.services.books.view_models import (
    Asset,
    KnownPayment,
    Line,
    Page,
    Party,
    Point,
    Position,
    Totals,
    Usage,
)
from tallystick.services.books.visibility import Viewer
from tallystick.services.books.web.formatting import DAY_MS, Day, active_hours
from tallystick.services.books.web.queue_page import QueueTotal, queue_totals
from tallystick.services.books.web.request_context import PageRequest
from tallystick.services.books.web.resubmissions import find_resubmission

LINES: Final = 20
CAUSES: Final = 6
LINES_OF_CAUSE: Final = 3


@dataclass(frozen=True, slots=True)
class AssetDay:
    """An account's totals and limit usage in one asset for one day."""

    totals: Totals
    lowest_ms: int | None
    usage: Usage | None
    turnover: Turnover

    @property
    def asset(self) -> Asset:
        return self.totals.asset

    @property
    def payable_minor(self) -> int:
        """The largest payment that would settle now: the lesser of the balance and the remaining
        limit.
        """
        held = self.totals.closing_minor
        return held if self.usage is None else min(held, self.usage.headroom_minor)


@dataclass(frozen=True, slots=True)
class RejectionGroup:
    """A group of payments rejected for the same reason. The page shows the advice once per
    group.
    """

    reason: RejectReason | None
    status: EntryStatus
    shown: tuple[tuple[Line, KnownPayment | None], ...]
    """The newest payments in the group, each with its resubmission, if any."""
    more: int
    is_partial: bool
    """True if the search stopped early, so that `more` is a lower bound."""


@dataclass(frozen=True, slots=True)
class Treasury:
    """Data for the treasury page, read from one database snapshot."""

    account: Party
    is_banks_own: bool
    assets: tuple[AssetDay, ...]
    positions: Mapping[str, Position]
    """The bank's total balance by asset; empty for a customer account."""
    charted: Asset | None
    curve: tuple[Point, ...]
    hours: tuple[int, int]
    """Time range of the chart: the hours with activity."""
    lines: tuple[Line, ...]
    rejected: tuple[RejectionGroup, ...]
    queues: tuple[QueueTotal, ...] = ()
    """The bank's current queues; empty for a customer account."""


async def overview(visit: PageRequest) -> web.StreamResponse:
    """Render the treasury page for the bank's root account, or for the first account in the user's
    token.
    """
    viewer = visit.viewer
    if viewer.bank is None:
        if not viewer.accounts:
            return visit.page("nothing.html")
        return await _shown(visit, min(viewer.accounts))
    return await _shown(visit, _own_account(visit.pages.books.genesis, viewer.bank))


def _own_account(genesis: Genesis, bank: int | None) -> bytes:
    """Return the bank's root account, or empty bytes if `bank` is None."""
    return b"" if bank is None else account_id(_chain(genesis), ParticipantId(bank), 0)


@lru_cache(maxsize=2)
def _chain(genesis: Genesis) -> int:
    return chain_of(genesis_hash(genesis))


async def account(visit: PageRequest) -> web.StreamResponse:
    """Render the treasury page for the account in the URL, if the user may see it."""
    return await _shown(visit, parse_account(visit.request.match_info["account"]))


async def _shown(visit: PageRequest, account_: bytes) -> web.StreamResponse:
    day = visit.day
    newest, screen = await visit.ask_of(day, treasury, account_, visit.field("asset").upper(), day)
    owns = not visit.viewer.everything
    return visit.page("treasury.html", newest, screen=screen, day=day, owns=owns)


def treasury(look: ReadSnapshot, viewer: Viewer, account_: bytes, asset: str, day: Day) -> Treasury:
    """Load the treasury page's data for an account and day. `asset` selects the chart; if it is
    empty or unknown, use the asset with the most payments.
    """
    height = look.as_of.height
    today = period_between(look, day.from_ms, day.to_ms)
    party = _party(look, viewer, account_)
    number = require_readable_account(look, viewer, account_)
    heights = today.first_height, max(height, today.first_height - 1)
    totals = statement(look, viewer, account_, *heights)
    used = {each.asset.code: each for each in usage(look, viewer, account_)}
    days = tuple(
        AssetDay(each, _time_of_lowest(look, viewer, each), used.get(each.asset.code), settled)
        for each, settled in ((each, turnover(look, number, each, *heights)) for each in totals)
        # On a past day, omit assets that the account only received later.
        if not look.is_past or each.payments or each.closing_minor or settled.reserved_after_minor
    )
    charted = _charted(days, asset)
    is_banks_own = account_ == _own_account(look.genesis, party.participant)
    whole = positions(look, viewer, party.participant) if is_banks_own else ()
    listed = {each.asset.code for each in days}
    customers_alone = (
        AssetDay(Totals(each.asset, 0, 0, 0, 0, 0, 0, None), None, None, Turnover())
        for each in whole
        if each.asset.code not in listed and each.balance_minor
    )
    points = (
        ()
        if charted is None
        else curve(look, viewer, account_, charted.code, day.from_ms, day.to_ms)
    )
    return Treasury(
        account=party,
        is_banks_own=is_banks_own,
        assets=tuple(sorted((*days, *customers_alone), key=lambda each: each.asset.code)),
        positions={each.asset.code: each for each in whole},
        charted=charted,
        curve=points,
        hours=active_hours((each.time_ms for each in points[1:-1]), day),
        lines=history(look, viewer, account_, PaymentQuery(limit=LINES)).lines,
        rejected=_rejected(look, viewer, account_, day.from_ms - DAY_MS),
        queues=queue_totals(look, viewer, party.participant) if is_banks_own else (),
    )


def _party(look: ReadSnapshot, viewer: Viewer, account_: bytes) -> Party:
    """Return the account and its bank. Raise `Refused` if the viewer may not see it."""
    number = require_readable_account(look, viewer, account_)
    return parties(look, [number])[number]


def _charted(days: tuple[AssetDay, ...], asset: str) -> Asset | None:
    """Return the asset to chart: the requested one, or else the one with the day's most
    payments.
    """
    named = [each.asset for each in days if each.asset.code == asset]
    busiest = max(days, key=lambda each: each.totals.payments, default=None)
    return named[0] if named else None if busiest is None else busiest.asset


def _time_of_lowest(look: ReadSnapshot, viewer: Viewer, totals: Totals) -> int | None:
    """Return the time of the day's lowest balance, or None if that was the opening balance."""
    if totals.lowest_at is None:
        return None
    return payment(look, viewer, totals.lowest_at).time_ms


def _rejected(
    look: ReadSnapshot, viewer: Viewer, account_: bytes, since_ms: int
) -> tuple[RejectionGroup, ...]:
    """Return the account's rejected and expired payments since `since_ms`, grouped by reason,
    newest first.
    """
    pages: dict[EntryStatus, Page[Line]] = {
        status: history(look, viewer, account_, PaymentQuery(status=status, from_ms=since_ms))
        for status in (Status.REJECTED, Status.EXPIRED)
    }
    found = [each for page in pages.values() for each in page.lines]
    found.sort(key=lambda each: each.place, reverse=True)
    causes: dict[tuple[RejectReason | None, EntryStatus], list[Line]] = {}
    for each in found:
        causes.setdefault((each.reason, each.status), []).append(each)
    return tuple(
        RejectionGroup(
            *cause,
            tuple(
                (each, find_resubmission(look, viewer, account_, each))
                for each in them[:LINES_OF_CAUSE]
            ),
            max(0, len(them) - LINES_OF_CAUSE),
            pages[cause[1]].next is not None,
        )
        for cause, them in [*causes.items()][:CAUSES]
    )
