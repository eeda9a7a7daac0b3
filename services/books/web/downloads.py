"""Spreadsheet downloads of the payment, account and rule change lists, with the same filters and
day as the page.
"""

from collections.abc import AsyncIterator, Iterator, Sequence
from dataclasses import replace
from typing import Final

from aiohttp import web

from tallystick.services.books.api.table_export import Table, send_table
from tallystick.services.books.markers import Markers
from tallystick.services.books.queries import (
    LIMIT_MAX,
    AccountQuery,
    AccountWithBalances,
    ChangeQuery,
    PaymentQuery,
    accounts_with_balances,
    asset_codes,
    governance_changes_page,
    payments,
)
from tallystick.services.books.queries.account_lookup import ACCOUNTS_MAX
from tallystick.services.books.queries.entry_advice import advice_for_entry
from tallystick.services.books.queries.governance_changes import CHANGES_MAX
from tallystick.services.books.spreadsheets.cells import Amount, Cell, Column, Row, TimestampCell
from tallystick.services.books.view_models import (
    ChangeKind,
    Decision,
    KnownPayment,
    Party,
    SignedChange,
)
from tallystick.services.books.web.account_list import parse_account_filters
from tallystick.services.books.web.formatting import KINDS, Day, uetr_in_id
from tallystick.services.books.web.limits_and_roles import parse_change_filters
from tallystick.services.books.web.list_filters import parse_list_filters
from tallystick.services.books.web.request_context import PageRequest
from tallystick.services.books.web.templating import span
from tallystick.wallet.core.change_description import FRAUD_SCORE, score_rule

PAYMENTS: Final = (
    Column("time", "Time", 19),
    Column("kind", "Kind", 16),
    Column("payer_bank", "From bank", 22),
    Column("payer", "From account", 42),
    Column("payee_bank", "To bank", 22),
    Column("payee", "To account", 42),
    Column("asset", "Asset", 7),
    Column("amount", "Amount", 18),
    Column("status", "Outcome", 10),
    Column("why", "Why", 30),
    Column("reference", "Reference", 28),
    Column("id", "Id", 66),
    Column("height", "Block", 9),
    Column("index", "Index in block", 13),
    Column("payer_name", "From", 28),
    Column("payee_name", "To", 28),
)
ACCOUNTS: Final = (
    Column("bank", "Bank", 22),
    Column("customer", "Customer", 9),
    Column("account", "Account", 42),
    Column("tier", "Tier", 5),
    Column("asset", "Asset", 7),
    Column("balance", "Balance", 18),
)
CHANGES: Final = (
    Column("time", "Signed", 19),
    Column("what", "What", 14),
    Column("asset", "Asset", 7),
    Column("tier", "Tier", 5),
    Column("account", "Account", 42),
    Column("before", "Before", 18),
    Column("after", "After", 18),
    Column("from_height", "From block", 10),
    Column("signed_by", "Signed by", 22),
    Column("keys", "Signing keys", 68),
    Column("id", "Id", 66),
    Column("height", "Block", 9),
    Column("index", "Index in block", 13),
)


async def payments_file(visit: PageRequest) -> web.StreamResponse:
    """Export all payments that match the filters, newest first."""
    query = {
        name: value for name, value in visit.request.query.items() if name not in _EXPORT_PARAMETERS
    }
    assets = await visit.ask(asset_codes)
    filters = parse_list_filters(
        query, visit.pages.books.genesis, visit.pages.zone, assets, Markers.REJECTIONS
    )
    return await _send(
        visit, "payments", Table("Payments", PAYMENTS, _payments(visit, filters.wanted))
    )


async def accounts_file(visit: PageRequest) -> web.StreamResponse:
    """Export all accounts that match the filters, with one row per account and asset."""
    day, (wanted, _, _) = visit.day, parse_account_filters(visit)
    rows = _accounts(visit, day, replace(wanted, limit=ACCOUNTS_MAX))
    return await _send(visit, f"accounts-{day.date}", Table("Accounts", ACCOUNTS, rows))


async def changes_file(visit: PageRequest) -> web.StreamResponse:
    """Export the changes to limits, tiers, assets and roles, newest first."""
    day, wanted = visit.day, replace(parse_change_filters(visit), limit=CHANGES_MAX)
    return await _send(visit, "changes", Table("Changes", CHANGES, _changes(visit, day, wanted)))


_EXPORT_PARAMETERS: Final = ("format", "decimal")


async def _send(visit: PageRequest, name: str, table: Table) -> web.StreamResponse:
    return await send_table(visit.request, visit.viewer.name, name, table, visit.pages.zone.info)


async def _payments(visit: PageRequest, wanted: PaymentQuery) -> AsyncIterator[Sequence[Row]]:
    page: PaymentQuery | None = replace(wanted, limit=LIMIT_MAX)
    while page is not None:
        found = await visit.ask(payments, page)
        yield [_payment(each) for each in found.lines]
        page = page.next(found)


def _payment(payment: KnownPayment) -> Row:
    asset, minor, settled = payment.asset, payment.asked_minor, payment.status == 1
    payer, payee = payment.payer, payment.payee
    return (
        TimestampCell(payment.time_ms),
        KINDS.get(payment.kind, ""),
        payer.bank,
        payer.account.hex(),
        *((None, None) if payee is None else (payee.bank, payee.account.hex())),
        None if asset is None else asset.code,
        None if asset is None or minor is None else Amount(minor, asset.exponent),
        payment.status.name.lower(),
        None if settled else advice_for_entry(payment).title,
        payment.label,
        uetr_in_id(payment.id) or payment.id.hex(),
        payment.place.height,
        payment.place.index,
        payer.name or None,
        None if payee is None else payee.name or None,
    )


async def _accounts(
    visit: PageRequest, day: Day, wanted: AccountQuery
) -> AsyncIterator[Sequence[Row]]:
    while True:
        _, found = await visit.ask_of(day, accounts_with_balances, wanted)
        yield [row for each in found for row in _account(each)]
        if len(found) < wanted.limit:
            return
        wanted = replace(wanted, after=found[-1].known.account)


def _account(each: AccountWithBalances) -> Iterator[Row]:
    known = each.known
    who = known.bank, known.serial or None, known.account.hex(), known.tier
    for held in each.balances:
        yield *who, held.asset.code, Amount(held.balance_minor, held.asset.exponent)
    if not each.balances:
        yield *who, None, None


async def _changes(
    visit: PageRequest, day: Day, wanted: ChangeQuery
) -> AsyncIterator[Sequence[Row]]:
    while True:
        _, page = await visit.ask_of(day, governance_changes_page, wanted)
        yield [_decision(signed, each) for signed in page.lines for each in signed.decisions]
        if page.next is None:
            return
        wanted = replace(wanted, before=page.next)


def _decision(signed: SignedChange, each: Decision) -> Row:
    asset, account = each.asset, each.account
    limit = each.kind is ChangeKind.LIMIT
    return (
        TimestampCell(signed.time_ms),
        span(each.rule) if limit else each.role or each.kind.value,
        None if asset is None else asset.code,
        each.tier if limit else None,
        None if account is None else account.account.hex(),
        _value(each, each.before, each.holder_before),
        _value(each, each.after, each.holder),
        each.since_height,
        signed.account.bank,
        " ".join(key.hex() for key in signed.keys),
        signed.id.hex(),
        signed.place.height,
        signed.place.index,
    )


def _value(each: Decision, number: int | None, holder: Party | None) -> Cell:
    if each.kind is ChangeKind.ROLE:
        return None if holder is None else f"{holder.bank} {holder.account.hex()}"
    if number is not None and each.rule == FRAUD_SCORE:
        return score_rule(number)
    return number if number is None or each.asset is None else Amount(number, each.asset.exponent)
