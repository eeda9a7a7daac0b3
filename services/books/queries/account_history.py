"""One account's history, and its balances at any height."""

from collections.abc import Mapping

from sqlalchemy import ColumnElement

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.cursor import last_of, place_at
from tallystick.services.books.queries.filter_sql import fitting
from tallystick.services.books.queries.filters import Wanted
from tallystick.services.books.queries.index_ranges import (
    PAYER,
    assets_held,
    entry_ranges,
    of_bank,
    side_range,
    unsettled,
)
from tallystick.services.books.queries.index_scan import FoundRows, Range, search, span_of
from tallystick.services.books.queries.name_lookup import (
    account_number,
    asset_number,
    assets,
    own_account,
)
from tallystick.services.books.queries.page_cache import LINES, Since, is_quiet, page_of
from tallystick.services.books.queries.running_totals import standing
from tallystick.services.books.queries.totals_cache import BALANCES, sums_of
from tallystick.services.books.read_snapshot import Look
from tallystick.services.books.view_models import Balance, Line, Page
from tallystick.services.books.visibility import Viewer


def balances(
    look: Look, viewer: Viewer, account: bytes, at: int | None = None
) -> tuple[Balance, ...]:
    """What the account held after block `at`, or holds now, by asset code: every asset that it ever had to do with.

    `Refused(NOT_READY)` for a height that the books have not come to.
    """
    number = own_account(look, viewer, account)
    height = height_of(look, at)

    def compute() -> tuple[Balance, ...]:
        found = []
        for asset, named in assets(look, assets_held(look, number)).items():
            then = standing(look, number, asset, last_of(height))
            since = None if then.position is None else place_at(then.position)
            found.append(Balance(named, then.balance_minor, since))
        return tuple(sorted(found, key=lambda balance: balance.asset.code))

    return sums_of(look, (account, number), ("balances",), height, BALANCES, compute)


def history(look: Look, viewer: Viewer, account: bytes, wanted: Wanted) -> Page[Line]:
    """One page of what happened in an account, over all its assets, in ledger order or against it.

    `Refused(FOREIGN_ACCOUNT)` unless the viewer may ask for it.
    """
    return _lines(look, viewer, {account: own_account(look, viewer, account)}, wanted)


def own_entries(look: Look, viewer: Viewer, wanted: Wanted) -> Page[Line]:
    """Return one page of what happened in the accounts that a customer's token names."""
    accounts = {account: account_number(look, account) for account in sorted(viewer.accounts)}
    return _lines(look, viewer, accounts, wanted)


def _lines(look: Look, viewer: Viewer, accounts: Mapping[bytes, int], wanted: Wanted) -> Page[Line]:
    numbers = tuple(accounts.values())

    def find(part: Wanted) -> FoundRows:
        ranges = ranges_of(look, viewer, numbers, part)
        return search(look, ranges, span_of(look, viewer, part), part)

    def holds(kept: Since) -> bool | None:
        return True if is_quiet(look, numbers, kept.height) else None

    return page_of(look, viewer, LINES, tuple(accounts), wanted, find, holds)


def ranges_of(look: Look, viewer: Viewer, accounts: tuple[int, ...], wanted: Wanted) -> list[Range]:
    """Return the index ranges that hold the wanted entries of these accounts."""
    conditions = fitting(look, viewer, wanted)
    if conditions is None:
        return []
    payments = look.tables.payments.c
    if not wanted.is_unsettled:
        conditions += _with(look, wanted, look.tables.entries.c.other)
        return [
            each
            for account in accounts
            for each in entry_ranges(look, account, wanted.asset, conditions)
        ]
    conditions += _with(look, wanted, payments.payee)
    if wanted.asset is not None:
        conditions.append(payments.asset == asset_number(look, wanted.asset))
    return [
        side_range(look, PAYER, (payments.payer == account, unsettled(look)), conditions)
        for account in accounts
    ]


def _with(look: Look, wanted: Wanted, other: ColumnElement[int]) -> list[ColumnElement[bool]]:
    """Return the condition on the counterparty, none if any will do."""
    if wanted.other is None:
        return []
    if isinstance(wanted.other, bytes):
        return [other == account_number(look, wanted.other)]
    return [of_bank(look, other, wanted.other)]


def height_of(look: Look, at: int | None) -> int:
    """Return the height `at`, or the newest one for None. `Refused(NOT_READY)` if the books have not come to it."""
    if at is None:
        return look.as_of.height
    if at < 0:
        raise Refused(RejectReason.BAD_REQUEST, "A height is 0 or more.")
    if at > look.as_of.height:
        raise Refused(
            RejectReason.NOT_READY,
            f"The books have come to block {look.as_of.height}, not to block {at} yet.",
        )
    return at
