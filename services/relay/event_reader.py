"""Reads the next account entries from the books database in ledger order, omitting what the topic's
audience may not see.

Each read scans a bounded number of payments across all banks, so it costs no more for a bank with
few payments. `services.books.visibility` defines the visibility rules. Each entry is filtered for
its own account's side of the payment, because a consumer can read the whole topic.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import lru_cache
from operator import itemgetter
from typing import Any, Final

from msgspec.structs import replace
from sqlalchemy import select, true

from tallystick.network.proofs.aml_findings import DECISIONS
from tallystick.network.proofs.pending_events import EVENT_NUMBER_MAX
from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.reason_codes import BY_NUMBER
from tallystick.services.books import view_models
from tallystick.services.books.cursor import (
    INDEX_MAX,
    Cursor,
    Place,
    last_position_in,
    parse_place,
    place_at,
)
from tallystick.services.books.markers import is_marker_row
from tallystick.services.books.queries.index_ranges import (
    PAYEE,
    PAYER,
    of_bank,
    settled,
    side_range,
)
from tallystick.services.books.queries.index_scan import PositionSpan
from tallystick.services.books.queries.limit_findings import finding_document
from tallystick.services.books.queries.name_lookup import assets, parties
from tallystick.services.books.queries.payment_refs import refunds_in, request_in
from tallystick.services.books.queries.pending_events import (
    PAYMENT,
    PAYMENTS_ONLY,
    PendingEvent,
    pending_events,
)
from tallystick.services.books.queries.row_mapping import DETAILED
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.shard_access import check_service_bank
from tallystick.services.books.unknown_entries import (
    STATUS_NAMES,
    UnknownStatus,
    known_findings,
    limit_findings,
    status_of,
)
from tallystick.services.books.visibility import RULED, VISIBLE_DETAILS, PaymentDetail, ViewerSide
from tallystick.services.relay.cloud_events import Entry, Event, Finding, Party


@dataclass(frozen=True, slots=True)
class EventFilter:
    """Selects the accounts and level of detail that a topic publishes."""

    participant: int | None
    """The bank whose accounts are published, or None for all banks."""
    for_bank: bool
    """True if the audience is the accounts' banks, False if it is the account holders."""
    kinds: frozenset[str] = PAYMENTS_ONLY

    def shown(self, leg: int) -> frozenset[PaymentDetail]:
        """Return which payment details the topic's consumers may see in the payer's or the payee's
        event.
        """
        if self.for_bank:
            return VISIBLE_DETAILS[
                ViewerSide.PAYER_BANK if leg % 2 == PAYER else ViewerSide.PAYEE_BANK
            ]
        return VISIBLE_DETAILS[ViewerSide.PAYER if leg % 2 == PAYER else ViewerSide.PAYEE]


@dataclass(frozen=True, slots=True)
class EventBatch:
    """A batch of events in ledger order."""

    events: Sequence[Event | PendingEvent]
    until: Place
    """The batch is complete up to this position."""
    until_ms: int
    """The time of the block at `until`."""
    as_of: view_models.AsOf
    """The latest block in the books database."""

    @property
    def newest(self) -> Place:
        """The position at the end of the latest block in the books database."""
        return Place(self.as_of.height, INDEX_MAX)

    @property
    def is_level(self) -> bool:
        """Whether the batch reaches the end of the latest block."""
        return self.until >= self.newest


def events_after(
    look: ReadSnapshot, wanted: EventFilter, after: Place, payments_max: int
) -> EventBatch:
    """Return the events of up to `payments_max` payments after position `after`."""
    check_service_bank(look, wanted.participant)
    rows, newest = look.tables.payments.c, last_position_in(look.as_of.height)
    if newest <= after.position:
        return EventBatch((), place_at(newest), look.as_of.time_ms, look.as_of)
    end = look.connection.execute(
        select(rows.position)
        .where(rows.position > after.position, rows.position <= newest)
        .order_by(rows.position)
        .offset(payments_max - 1)
        .limit(1)
    ).scalar()
    until = newest if end is None else end
    found: list[Any] = []
    for leg in (PAYER, PAYEE) if PAYMENT in wanted.kinds else ():
        conditions = [] if leg == PAYER else [settled(look)]
        if wanted.participant is not None:
            account = rows.payer if leg == PAYER else rows.payee
            conditions.append(of_bank(look, account, wanted.participant))
        within = rows.position.between(after.position + 1, until)
        legs = side_range(look, leg, (within,), conditions).found.order_by(rows.position)
        found += look.connection.execute(legs).columns(*_COLUMNS)
    found.sort(key=itemgetter(0, 1))
    time_ms = look.as_of.time_ms if end is None else _time_ms(look, place_at(end).height)
    events: list[Event | PendingEvent] = [*_events(look, wanted, found)]
    if pending := _pending_events(
        look, wanted, PositionSpan(after.position + 1, until), payments_max
    ):
        events = sorted([*events, *pending], key=_event_cursor)
    return EventBatch(events, place_at(until), time_ms, look.as_of)


def _pending_events(
    snapshot: ReadSnapshot, selection: EventFilter, span: PositionSpan, payments_max: int
) -> Sequence[PendingEvent]:
    """Return the authorization and deal events in a span of at most `payments_max` payments."""
    bank = snapshot.tables.pending.parties.c.bank
    is_party = true() if selection.participant is None else bank == selection.participant
    return pending_events(
        snapshot, is_party, selection.kinds, span, payments_max * EVENT_NUMBER_MAX
    ).lines


def _event_cursor(event: Event | PendingEvent) -> Cursor:
    if isinstance(event, PendingEvent):
        return event.cursor
    return Cursor(parse_place(event.entry.place), event.leg)


def _time_ms(look: ReadSnapshot, height: int) -> int:
    blocks = look.tables.blocks.c
    found = look.connection.execute(select(blocks.time_ms).where(blocks.height == height))
    time_ms: int = found.scalar_one()
    return time_ms


_COLUMNS: Final = (
    "position", "side", "account", "other", "asset", "moved_minor", "balance_minor", "amount_minor", "status", "reason", "id", "findings",
    "time_ms", "kind", "cause", "request", "leg", "payer", "payee",
)  # fmt: skip
"""The row's columns in the order in which `_events` unpacks them. Access by name would double the
processing time.
"""
_REQUEST: Final = _COLUMNS.index("request")


def _events(look: ReadSnapshot, wanted: EventFilter, rows: Sequence[Any]) -> list[Event]:
    numbers = {row[2] for row in rows} | {row[3] for row in rows}
    people = {
        number: Party(party.account.hex(), party.participant, party.bank)
        for number, party in parties(look, numbers).items()
    }
    codes = assets(look, {row[4] for row in rows})
    found, refunds = [], refunds_in(look, [row for row in rows if row[_REQUEST] is not None])
    for row in rows:
        position, leg, own, other, code, moved, balance, amount, *outcome = row
        number, why, id_, seen, ms, kind, cause, request, *_ = outcome
        shown, asset, status = wanted.shown(leg), codes[code], status_of(kind, number, cause)
        if number == Status.HELD and PaymentDetail.WAITS not in shown:
            continue
        is_unknown = status is UnknownStatus.UNKNOWN
        if is_unknown and balance is None:  # the account has no entry for this payment
            continue
        entry = Entry(
            account=people[own].account,
            other=people.get(other),
            asset=asset.code,
            exponent=asset.exponent,
            moved_minor="0" if is_unknown else str(moved),
            balance_minor=str(balance),
            amount_minor=str(amount or 0),
            place=_place(position),
            time_ms=ms,
            status=STATUS_NAMES[status],
            reason=_reason(why, shown) if why else None,
            id=id_.hex(),
            findings=_findings(seen) if seen and PaymentDetail.FINDINGS in shown else (),
        )
        if request is not None:
            paid, refunded = request_in(row), refunds.get((position, leg // 2))
            entry = replace(
                entry,
                request=paid.hex() if paid else None,
                refunds=str(refunded) if refunded else None,
            )
            if is_marker_row(kind, row.payer, row.payee, request):
                entry = replace(entry, is_marker=True)
        if kind in DETAILED and not is_unknown:
            detail = view_models.LegDetail(kind, leg // 2, leg % 2 == PAYER)
            entry = replace(entry, **detail.fields(moved, -amount * (number == Status.SETTLED)))
        found.append(Event(entry, leg))
    return found


def _reason(number: int, shown: frozenset[PaymentDetail]) -> str | None:
    reason = BY_NUMBER.get(number)
    if reason is None or (reason in RULED and PaymentDetail.RULED not in shown):
        return None
    return reason.code


@lru_cache(maxsize=2)
def _place(position: int) -> str:
    """Format a ledger position. Cached because both legs of a payment share it."""
    return str(place_at(position))


def _findings(seen: bytes) -> tuple[Finding, ...]:
    of_rules = (
        Finding(
            rule=f"R{each.rule:02}",
            version=each.version,
            decision=DECISIONS[each.outcome],
            observed_minor=str(each.observed_minor),
            threshold_minor=str(each.threshold_minor),
            headroom_minor=str(each.headroom_minor),
        )
        for each in known_findings(seen)
    )
    return *of_rules, *(Finding(**finding_document(each)) for each in limit_findings(seen))
