"""Builds ISO 20022 account reports from the indexed ledger: a statement (camt.053) for a past day,
and an intraday report (camt.052) for the current day. Days are business dates where the asset has a
calendar, so they can differ between an account's currencies.

    reporter = Reporter(books, bank=2, by=Writer("BANKDEFF", …), zone=zone, known=source)
    async for file in reporter.day(CLOSED_DAY, account, date(2026, 12, 23), now): …

Each page is a separate query, so memory use and transactions stay small on a busy day. Final blocks
never change, so the pages are consistent and a repeated report has the same ids.
"""

from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from datetime import date, datetime, timedelta
from hashlib import sha256
from typing import Final
from zoneinfo import ZoneInfo

import structlog

from tallystick.network.iso20022.camt_writer import (
    CLOSED_DAY,
    SINGLE,
    WITHIN_DAY,
    Balance,
    Entry,
    Money,
    OriginalQuery,
    Report,
    report_file,
)
from tallystick.network.iso20022.identifier_codes import currency_fault
from tallystick.network.iso20022.status_writer import Writer, answer_header
from tallystick.network.iso20022.values import Account, Header
from tallystick.network.wire.errors import Refused, invariant
from tallystick.network.wire.genesis import genesis_hash
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.cursor import INDEX_MAX, Place
from tallystick.services.books.queries.account_history import history
from tallystick.services.books.queries.business_dates import business_period, current_date
from tallystick.services.books.queries.filters import LIMIT_MAX, PaymentQuery
from tallystick.services.books.queries.index_ranges import assets_held
from tallystick.services.books.queries.name_lookup import (
    asset_number,
    assets,
    require_readable_account,
)
from tallystick.services.books.queries.periods import time_of
from tallystick.services.books.read_snapshot import Books, ReadSnapshot
from tallystick.services.books.view_models import Asset
from tallystick.services.books.visibility import Viewer
from tallystick.services.iso.booked_balances import balances_after, count_unknown
from tallystick.services.iso.pending_entries import PendingCursor, PendingScope, pending_entries
from tallystick.services.iso.report_entries import (
    NoReportData,
    ReportDataSource,
    entries_of,
    moment_at,
    sides_of,
)

ENTRIES_MAX: Final = 1_000
"""Entries per page, which makes a message of about 1.5 MB. A page may have a few more, because
entries at the same ledger position are never split.
"""

DECIMALS_MAX: Final = 5
"""Maximum number of decimal places of an amount in a message."""

_DAYS_OFF_MAX: Final = 400
"""How far back the latest closed business day is searched for."""

log = structlog.get_logger("iso")


@dataclass(frozen=True, slots=True)
class ReportFile:
    """One page of a report, with its message id.

    The id and the file name are derived from the reported data, so a regenerated report overwrites
    the earlier file.
    """

    message_id: str
    content: bytes

    @property
    def name(self) -> str:
        return f"{self.message_id}.xml"


@dataclass(frozen=True, slots=True)
class _ReportSpec:
    """The parameters of one report: an account, an asset and a range of blocks within one day."""

    name: str
    report_id: str
    account: Account
    holder: bytes
    money: Money
    day: date
    begin: datetime
    end: datetime
    first_height: int
    last_height: int
    asked: OriginalQuery | None


@dataclass(frozen=True, slots=True)
class _Page:
    entries: list[Entry]
    next: Place | PendingCursor | None
    """Where the next page starts. In an intraday report, pending entries follow the booked ones."""
    opening_minor: int
    closing_minor: int
    spendable_minor: int


@dataclass(frozen=True, slots=True)
class Reporter:
    """Generates reports for the accounts of one bank."""

    books: Books
    bank: int
    """The bank's participant id."""
    by: Writer
    """How the bank identifies itself in messages."""
    zone: ZoneInfo
    """The time zone of day boundaries. It must be the one that the books service uses."""
    known: ReportDataSource = field(default_factory=NoReportData)
    entries_max: int = ENTRIES_MAX

    @property
    def viewer(self) -> Viewer:
        return Viewer("reports", participant=self.bank)

    async def day(
        self,
        name: str,
        account: bytes,
        day: date | None,
        now: datetime,
        asked: OriginalQuery | None = None,
        header: Header | None = None,
    ) -> AsyncIterator[ReportFile]:
        """Yield the pages of an account's reports for one day, one report per currency it has ever
        held.

        Args:
            name: `CLOSED_DAY`, `WITHIN_DAY` or `SINGLE` (entries without balances).
            day: The business date, or None for each currency's latest. A currency whose day has
                not begun or, for `CLOSED_DAY`, not ended is omitted.
            header: The header of the message that requested the reports.

        Raises:
            Refused: The account belongs to another bank (FOREIGN_ACCOUNT) or does not exist
                (NOT_FOUND), or every currency is omitted (NOT_READY).
        """
        for wish in await self.books.ask(self._report_specs, name, account, day, asked):
            after: Place | PendingCursor = Place(wish.first_height - 1, INDEX_MAX)
            page, balance = 1, None
            while True:
                found = await self.books.ask(self._page, wish, after)
                opening = found.opening_minor if balance is None else balance
                balance = opening + sum(it.moved_minor for it in found.entries if not it.is_pending)
                is_last = found.next is None
                if is_last and balance != found.closing_minor:
                    await self.books.ask(self._explain_difference, wish)
                    balance = found.closing_minor
                balances = _balances(wish, found, opening, balance, page == 1, is_last)
                message_id = f"{wish.report_id}-{page}"
                report = Report(
                    wish.name,
                    message_id,
                    wish.report_id,
                    now,
                    wish.account,
                    wish.money,
                    found.entries,
                    balances,
                    wish.begin,
                    wish.end,
                    wish.day.toordinal() if name == CLOSED_DAY else None,
                    page,
                    is_last,
                    asked,
                )
                outside = answer_header(self.by, header, name, now, message_id)
                yield ReportFile(message_id, report_file(self.by.agent, report, outside))
                if found.next is None:
                    break
                after, page = found.next, page + 1

    def _explain_difference(self, look: ReadSnapshot, wish: _ReportSpec) -> None:
        """Log a warning about a report whose entries do not add up to its closing balance.

        The only valid cause is entries that this release cannot interpret.
        """
        held = (
            require_readable_account(look, self.viewer, wish.holder),
            asset_number(look, wish.money.currency),
        )
        unknown = count_unknown(look, *held, wish.first_height, wish.last_height)
        invariant(
            unknown > 0,
            "the report's opening balance plus its entries does not equal its closing balance",
            report=wish.report_id,
        )
        log.warning(
            "report omits entries of a later release; upgrade the gateway and request it again",
            report=wish.report_id,
            entries=unknown,
        )

    def latest_date(self, look: ReadSnapshot, name: str, account: bytes) -> date:
        """Return the latest date for which any of an account's currencies has this report."""
        held = self._currencies(look, require_readable_account(look, self.viewer, account))
        return max(_latest_date(look, name, code, self.zone) for code in held or [""])

    def _currencies(self, look: ReadSnapshot, number: int) -> dict[str, Asset]:
        held = assets(look, assets_held(look, number)).values()
        return {each.code: each for each in held if is_reportable_asset(each)}

    def _report_specs(
        self,
        look: ReadSnapshot,
        name: str,
        account: bytes,
        day: date | None,
        asked: OriginalQuery | None,
    ) -> list[_ReportSpec]:
        """Return the parameters of an account's daily reports, one for each currency that it has
        held. Assets that are not currencies are skipped.
        """
        number = require_readable_account(look, self.viewer, account)
        held = self._currencies(look, number)
        latest = {code: _latest_date(look, name, code, self.zone) for code in held or [""]}
        if day is not None and day > max(latest.values()):
            raise _not_ready(name, day)
        own = sides_of(look, self.known, {account})[account]
        found = []
        for its in held.values():
            on = day or latest[its.code]
            if on > latest[its.code]:
                continue
            period = business_period(look, its.code, on, self.zone)
            begin_ms, closed_ms = period.begin_ms, time_of(look, period.last_height)
            last_ms = max(begin_ms, closed_ms, min(period.end_ms - 1, look.as_of.time_ms))
            asker = "" if asked is None else asked.message_id
            told = f"{name} {account.hex()} {its.code} {period.last_height} {on} {asker}".encode()
            digest = sha256(genesis_hash(look.genesis) + told).hexdigest()[:12]
            wish = _ReportSpec(
                name,
                f"{name[5:8]}-{on:%Y%m%d}-{digest}",
                own.in_currency(its.code),
                account,
                Money(its.code, its.exponent),
                on,
                moment_at(begin_ms, self.zone),
                moment_at(last_ms, self.zone),
                period.first_height,
                period.last_height,
                asked,
            )
            found.append(wish)
        return sorted(found, key=lambda wish: wish.money.currency)

    def _page(self, look: ReadSnapshot, wish: _ReportSpec, after: Place | PendingCursor) -> _Page:
        """Return the next page of a report's entries, with the day's opening and closing
        balances.
        """
        entries: list[Entry] = []
        next_: Place | PendingCursor | None = after
        if isinstance(after, Place):
            entries, next_ = self._booked(look, wish, after)
            if next_ is None and wish.name == WITHIN_DAY:
                next_ = PendingCursor()
        if isinstance(next_, PendingCursor):
            asset = Asset(wish.money.currency, wish.money.decimals)
            scope = PendingScope(wish.holder, asset, wish.last_height)
            room = max(0, self.entries_max - len(entries))
            pending, next_ = pending_entries(look, self.known, scope, self.zone, next_, room)
            entries += pending
        # Look up the row numbers again, because the books may have been rebuilt since the last
        # page.
        held = (
            require_readable_account(look, self.viewer, wish.holder),
            asset_number(look, wish.money.currency),
        )
        opening, _ = balances_after(look, *held, wish.first_height - 1)
        closing, spendable = balances_after(look, *held, wish.last_height)
        return _Page(entries, next_, opening, closing, spendable)

    def _booked(
        self, look: ReadSnapshot, wish: _ReportSpec, after: Place
    ) -> tuple[list[Entry], Place | None]:
        """Return a page of booked entries, and a cursor if there are more."""
        before = Place(wish.last_height + 1, 0)
        entries: list[Entry] = []
        wanted: PaymentQuery | None = PaymentQuery(
            after=after, before=before, newest_first=False, limit=min(LIMIT_MAX, self.entries_max), asset=wish.money.currency
        )  # fmt: skip
        while wanted is not None and len(entries) < self.entries_max:
            page = history(look, self.viewer, wish.holder, wanted)
            found = entries_of(look, self.known, page.lines, self.zone, wish.day)
            entries += [each.entry for each in found]
            wanted = wanted.next(page)
        return entries, None if wanted is None else wanted.after


def _latest_date(look: ReadSnapshot, name: str, asset: str, zone: ZoneInfo) -> date:
    """Return an asset's current business date or, for `CLOSED_DAY`, the latest that has ended."""
    day = current_date(look, asset, zone)
    for _ in range(_DAYS_OFF_MAX if name == CLOSED_DAY else 0):
        period = business_period(look, asset, day, zone)
        is_day_off = period.follows_calendar and period.begin_ms == period.end_ms
        if period.has_ended and not is_day_off:
            break
        day -= timedelta(days=1)
    return day


def _not_ready(name: str, day: date) -> Refused:
    if name == CLOSED_DAY:
        return Refused(
            RejectReason.NOT_READY,
            f"No end-of-day statement is available: {day} has not ended yet in the books "
            f"service. Request a {WITHIN_DAY} (intraday report) instead.",
        )
    return Refused(
        RejectReason.NOT_READY,
        f"No report is available for {day}: that day has not started yet, according to the "
        "latest block that the books service has indexed.",
    )


def is_reportable_asset(asset: Asset) -> bool:
    """Return whether amounts of this asset can be expressed in an ISO 20022 message."""
    is_currency = len(asset.code) == 3 and currency_fault(asset.code) is None
    return is_currency and asset.exponent <= DECIMALS_MAX


def _balances(
    wish: _ReportSpec, found: _Page, opening: int, closing: int, is_first: bool, is_last: bool
) -> tuple[Balance, ...]:
    """Return a page's opening and closing balances, plus the available balance on the last page."""
    if wish.name == SINGLE:
        return ()
    if wish.name == CLOSED_DAY:
        kinds, at = ("CLBD", "CLAV"), wish.day
    else:
        kinds, at = ("ITBD", "ITAV"), wish.end
    balances = (
        Balance("OPBD", opening, wish.day, not is_first),
        Balance(kinds[0], closing, at, not is_last),
    )
    return (*balances, Balance(kinds[1], found.spendable_minor, at)) if is_last else balances
