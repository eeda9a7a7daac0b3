"""Converts table rows into the values returned to clients, omitting what the viewer may not see."""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, TypeAlias

from sqlalchemy import select

from tallystick.network.proofs.aml_findings import Finding2
from tallystick.network.proofs.receipts import INTERIM, Finding, Status
from tallystick.network.wire.reason_codes import BY_NUMBER, RejectReason
from tallystick.services.books.cursor import last_position_in, place_at
from tallystick.services.books.markers import is_marker_row
from tallystick.services.books.projection.decoded_transactions import INSTRUCTION, REDEEM, SEIZE
from tallystick.services.books.queries.message_details import replace_placeholders, with_messages
from tallystick.services.books.queries.name_lookup import assets, parties
from tallystick.services.books.queries.payee_names import named
from tallystick.services.books.queries.payment_refs import refunds_in, request_in
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.store import payment_references
from tallystick.services.books.unknown_entries import (
    UnknownStatus,
    known_findings,
    limit_findings,
    status_of,
)
from tallystick.services.books.view_models import (
    Asset,
    HoldOutcome,
    KnownPayment,
    LegDetail,
    Line,
    Party,
)
from tallystick.services.books.visibility import RULED, VISIBLE_DETAILS, PaymentDetail, Viewer


def hold_outcomes_in(look: ReadSnapshot, rows: Sequence[Any]) -> Mapping[int, HoldOutcome]:
    """Return the digest and end position of each held payment in `rows`, keyed by its position.

    The ledger keeps the interim "held" outcome permanently, so that row alone does not show whether
    the hold has ended.
    """
    held = [row for row in rows if row.status in INTERIM]
    if not held:
        return {}
    waits, end = look.tables.waits.c, last_position_in(look.as_of.height)
    found = look.connection.execute(
        select(waits.position, waits.digest, waits.ended).where(
            waits.payer.in_(sorted({row.payer for row in held})),
            waits.position.in_(sorted({row.position for row in held})),
        )
    )
    return {
        row.position: HoldOutcome(
            row.digest, None if row.ended is None or row.ended > end else place_at(row.ended)
        )
        for row in found
    }


DETAILED: Final = (SEIZE, INSTRUCTION, REDEEM)
"""The kinds whose lines name their kind, leg and side."""

LINE_PARTIES: Final = ("account", "payer", "payee", "other")
PAYMENT_PARTIES: Final = ("payer", "payee")
"""Columns that contain account numbers."""

AnyRow: TypeAlias = Any
"""A row from an index scan or from the page cache. Both have the same fields."""


@dataclass(frozen=True, slots=True)
class ResolvedNames:
    """The accounts and assets that a set of rows refers to, keyed by their internal numbers."""

    people: Mapping[int, Party]
    codes: Mapping[int, Asset]


def names_of(look: ReadSnapshot, rows: Sequence[AnyRow], columns: Sequence[str]) -> ResolvedNames:
    """Look up the accounts referenced in `columns` of these rows, and the rows' assets."""
    numbers = {getattr(row, column) for row in rows for column in columns}
    return ResolvedNames(parties(look, numbers), assets(look, {row.asset for row in rows}))


def lines_of(
    look: ReadSnapshot, viewer: Viewer, rows: Sequence[AnyRow], found: ResolvedNames | None = None
) -> tuple[Line, ...]:
    """Convert entry rows into history lines, omitting what the viewer may not see.

    Pass `found` if the rows' accounts and assets have already been looked up.
    """
    found = found or names_of(look, rows, LINE_PARTIES)
    people, codes = named(look, viewer, found.people), found.codes
    names = _references(look, viewer, rows, people)
    refunds, waited = refunds_in(look, rows), hold_outcomes_in(look, rows)
    leg_counts = _count_legs(look, rows)
    lines = []
    for row in rows:
        shown = _shown(viewer, people[row.payer], people.get(row.payee))
        if not _is_seen(row, shown):
            continue
        status = status_of(row.kind, row.status, row.cause)
        if status is UnknownStatus.UNKNOWN and None in (row.asset, row.balance_minor):
            continue
        lines.append(
            Line(
                place=place_at(row.position),
                time_ms=row.time_ms,
                account=people[row.account].account,
                other=people.get(row.other),
                asset=codes[row.asset],
                moved_minor=0 if status is UnknownStatus.UNKNOWN else row.moved_minor,
                balance_minor=row.balance_minor,
                asked_minor=row.amount_minor or 0,
                status=status,
                reason=_reason(row, shown),
                cause=row.cause,
                id=row.id,
                reference=_reference(names, people[row.payer], row),
                findings=_findings(row, shown),
                request=request_in(row),
                refunds=refunds.get((row.position, row.leg)),
                waited=waited.get(row.position),
                limit_findings=_limit_findings(row, shown),
                detail=LegDetail(row.kind, row.leg, row.side % 2 == 0)
                if row.kind in DETAILED
                else None,
                is_marker=is_marker_row(row.kind, row.payer, row.payee, row.request),
                side=row.side,
                shares_place=leg_counts[row.position, row.account] > 1,
            )
        )
    return with_messages(look, viewer, lines) if look.names_payees else tuple(lines)


def _count_legs(snapshot: ReadSnapshot, rows: Sequence[AnyRow]) -> Counter[tuple[int, int]]:
    """Count each account's legs in the instructions among `rows`, by (position, account).

    A filter may have left some of those legs out of `rows`.
    """
    positions = sorted({row.position for row in rows if row.kind == INSTRUCTION})
    if not positions:
        return Counter()
    payments = snapshot.tables.payments.c
    legs = select(*payments["position", "payer", "payee"]).where(payments.position.in_(positions))
    return Counter(
        (position, account)
        for position, payer, payee in snapshot.connection.execute(legs)
        for account in {payer, payee}
    )


def payments_of(
    look: ReadSnapshot, viewer: Viewer, rows: Sequence[AnyRow], found: ResolvedNames | None = None
) -> tuple[KnownPayment, ...]:
    """Convert rows into payments, one per leg, dropping duplicates and what the viewer may not see.

    `found` is the same as in `lines_of`.
    """
    found = found or names_of(look, rows, PAYMENT_PARTIES)
    people, codes = named(look, viewer, found.people), found.codes
    names = _references(look, viewer, rows, people)
    refunds, waited = refunds_in(look, rows), hold_outcomes_in(look, rows)
    payments: dict[tuple[int, int], KnownPayment] = {}
    for row in rows:
        payer, payee = people[row.payer], people.get(row.payee)
        shown = _shown(viewer, payer, payee)
        if not _is_seen(row, shown):
            continue
        payments[row.position, row.leg] = KnownPayment(
            place=place_at(row.position),
            time_ms=row.time_ms,
            kind=row.kind,
            payer=payer,
            payee=payee,
            asset=codes.get(row.asset),
            asked_minor=row.amount_minor,
            status=status_of(row.kind, row.status, row.cause),
            reason=_reason(row, shown),
            cause=row.cause,
            id=row.id,
            reference=_reference(names, payer, row),
            findings=_findings(row, shown),
            request=request_in(row),
            refunds=refunds.get((row.position, row.leg)),
            waited=waited.get(row.position),
            limit_findings=_limit_findings(row, shown),
            leg=row.leg,
            is_marker=is_marker_row(row.kind, row.payer, row.payee, row.request),
        )
    visible = tuple(
        each
        for (position, leg), each in payments.items()
        # A seizure's second row is only for a sender who may not see the first.
        if not (each.kind == SEIZE and leg and (position, 0) in payments)
    )
    if not look.names_payees:
        return visible
    return tuple(map(replace_placeholders, with_messages(look, viewer, visible)))


def _reference(
    names: Mapping[payment_references.PaymentKey, str], payer: Party, row: AnyRow
) -> str | None:
    """Return a row's reference. A seizure has none, because its id is not the payer's."""
    return None if row.kind == SEIZE else names.get((payer.account, row.id))


def _references(
    look: ReadSnapshot, viewer: Viewer, rows: Sequence[AnyRow], people: Mapping[int, Party]
) -> Mapping[payment_references.PaymentKey, str]:
    """Return the payment references for these rows that the viewer may read."""
    if look.vault is None:
        return {}
    wanted = {
        (people[row.payer].account, row.id)
        for row in rows
        if PaymentDetail.REFERENCE in _shown(viewer, people[row.payer], people.get(row.payee))
    }
    return payment_references.of(look.connection, look.vault, wanted) if wanted else {}


def _shown(viewer: Viewer, payer: Party, payee: Party | None) -> frozenset[PaymentDetail]:
    if payee is None:
        return VISIBLE_DETAILS[viewer.side(payer.account, payer.participant, None, None)]
    side = viewer.side(payer.account, payer.participant, payee.account, payee.participant)
    return VISIBLE_DETAILS[side]


def _is_seen(row: AnyRow, shown: frozenset[PaymentDetail]) -> bool:
    if row.status == Status.HELD:
        return PaymentDetail.WAITS in shown
    return (
        PaymentDetail.SETTLED if row.status == Status.SETTLED else PaymentDetail.UNSETTLED
    ) in shown


def _reason(row: AnyRow, shown: frozenset[PaymentDetail]) -> RejectReason | None:
    reason = BY_NUMBER.get(row.reason)
    return None if reason in RULED and PaymentDetail.RULED not in shown else reason


def _findings(row: AnyRow, shown: frozenset[PaymentDetail]) -> tuple[Finding, ...]:
    if row.findings is None or PaymentDetail.FINDINGS not in shown:
        return ()
    return known_findings(row.findings)


def _limit_findings(row: AnyRow, shown: frozenset[PaymentDetail]) -> tuple[Finding2, ...]:
    if row.findings is None or PaymentDetail.FINDINGS not in shown:
        return ()
    return limit_findings(row.findings)
