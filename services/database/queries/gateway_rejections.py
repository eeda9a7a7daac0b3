"""Applies a query's filters to the payments that the gateway rejected.

Their markers record only a reason code. The asset, the amount and the payee's bank are in the
encrypted messages, so SQL returns every marker, and this module drops those that do not match.
"""

from collections.abc import Callable
from dataclasses import replace
from typing import Final

from tallystick.services.database.payment_messages import MessageParty
from tallystick.services.database.queries.filters import LIMIT_MAX, PaymentQuery
from tallystick.services.database.queries.name_lookup import lookup_account_bank
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.view_models import IndexedPayment, Page
from tallystick.services.personal_data.identifiers import iban_identifier
from tallystick.services.personal_data.payee_directory import find_entries
from tallystick.services.personal_data.payee_entry import bic_identifier

PAGES_MAX: Final = 5
"""Maximum number of pages that are read to fill one. The caller can then continue the search."""


def read_filtered_page(
    snapshot: ReadSnapshot,
    query: PaymentQuery,
    read_page: Callable[[PaymentQuery], Page[IndexedPayment]],
) -> Page[IndexedPayment]:
    """Return a page in which later matches take the place of the markers that do not match."""
    lines: list[IndexedPayment] = []
    subquery = query
    for _ in range(PAGES_MAX):
        page = read_page(subquery)
        for line in page.lines:
            if line.is_marker and not _matches_filters(snapshot, query, line):
                continue
            if len(lines) >= query.limit and line.place != lines[-1].place:
                return Page(tuple(lines), page.as_of, lines[-1].place, None)
            lines.append(line)
        is_unchanged = subquery is query and len(lines) == len(page.lines)
        if is_unchanged or page.next is None or (following := subquery.next(page)) is None:
            return replace(page, lines=tuple(lines))
        subquery = replace(following, limit=LIMIT_MAX)
    return Page(tuple(lines), page.as_of, None, page.next)


def _matches_filters(snapshot: ReadSnapshot, query: PaymentQuery, marker: IndexedPayment) -> bool:
    own_bank, message = marker.payer.participant, marker.message
    bank = query.other if isinstance(query.other, int) and query.other != own_bank else None
    if message is None:
        return {query.asset, query.amount_min, query.amount_max, bank} == {None}
    return (
        query.asset in (None, message.asset)
        and message.amount_minor >= (query.amount_min or 0)
        and (query.amount_max is None or message.amount_minor <= query.amount_max)
        and (bank is None or bank == _find_bank(snapshot, own_bank or 0, message.creditor))
    )


def _find_bank(snapshot: ReadSnapshot, own_bank: int, creditor: MessageParty) -> int | None:
    """Return the member bank at which the payee directory lists a creditor or their bank."""
    if snapshot.vault is None:
        return None
    marks = [
        iban_identifier(creditor.account),
        *map(bic_identifier, (creditor.bank, creditor.bank[:8])),
    ]
    entries = find_entries(snapshot.connection, snapshot.vault, own_bank, marks)
    entry = next((entry for mark in marks for entry in entries.get(mark, ())), None)
    return None if entry is None else lookup_account_bank(snapshot, entry.payee.account)
