"""Reads the next account entries from the books database in ledger order, omitting what the topic's
audience may not see.

Each read scans a bounded number of payments across all banks, so it costs no more for a bank with
few payments. `services.database.visibility` defines the visibility rules. Each entry is
filtered for its own account's side of the payment, because a consumer can read the whole topic.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import lru_cache
from operator import itemgetter
from typing import Any, Final

from msgspec.structs import replace
from sqlalchemy import func, or_, select, true

from tallystick.common.errors import OperationalError
from tallystick.network.proofs.history_entries import Finding, Party
from tallystick.network.proofs.pending_events import EVENT_NUMBER_MAX
from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.reason_codes import BY_NUMBER
from tallystick.services.database import view_models
from tallystick.services.database.cursor import (
    INDEX_MAX,
    Cursor,
    LedgerPosition,
    decode_position,
    parse_position,
)
from tallystick.services.database.markers import is_marker_row
from tallystick.services.database.network_check import check_network
from tallystick.services.database.queries.gaps import stop_before_gap
from tallystick.services.database.queries.index_ranges import (
    PAYEE,
    PAYER,
    bank_condition,
    payment_side_index_range,
    settled_condition,
)
from tallystick.services.database.queries.index_scan import PositionSpan
from tallystick.services.database.queries.limit_findings import omit_screening, serialize_findings
from tallystick.services.database.queries.name_lookup import assets_by_number, parties_by_number
from tallystick.services.database.queries.payment_refs import (
    find_refund_originals,
    get_request_hash,
)
from tallystick.services.database.queries.pending_events import (
    PAYMENT,
    PAYMENTS_ONLY,
    PendingEvent,
    list_pending_events,
)
from tallystick.services.database.queries.periods import get_block_time_ms
from tallystick.services.database.queries.row_mapping import DETAILED_KINDS
from tallystick.services.database.read_snapshot import Books, ReadSnapshot
from tallystick.services.database.shard_access import check_bank_on_shard
from tallystick.services.database.store.customer_payments import load_hub_customers
from tallystick.services.database.unknown_entries import (
    STATUS_NAMES,
    decode_known_findings,
    decode_limit_findings,
    known_row_condition,
)
from tallystick.services.database.view_models import AsOf
from tallystick.services.database.visibility import (
    AML_REJECTION_REASONS,
    VISIBLE_DETAILS,
    PaymentDetail,
    Viewer,
    ViewerSide,
)
from tallystick.services.relay.cloud_events import Entry, Event
from tallystick.services.sql.connections import Database


@dataclass(frozen=True, slots=True)
class EventFilter:
    """Selects the accounts and level of detail that a topic publishes."""

    participant: int | None
    """The bank whose accounts are published, or None for all banks."""
    for_bank: bool
    """True if the audience is the accounts' banks, False if it is the account holders."""
    kinds: frozenset[str] = PAYMENTS_ONLY

    def visible_details(self, leg: int) -> frozenset[PaymentDetail]:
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
    until: LedgerPosition
    """The batch is complete up to this position."""
    until_ms: int
    """The time of the block at `until`."""
    as_of: view_models.AsOf
    """The latest block in the books database."""

    @property
    def newest(self) -> LedgerPosition:
        """The position at the end of the latest block in the books database."""
        return LedgerPosition(self.as_of.height, INDEX_MAX)

    @property
    def is_caught_up(self) -> bool:
        """Whether the batch reaches the end of the latest block."""
        return self.until >= self.newest


def read_events_after(
    snapshot: ReadSnapshot, event_filter: EventFilter, after: LedgerPosition, payments_max: int
) -> EventBatch:
    """Return the events of up to `payments_max` payments after position `after`.

    Raises `Refused(NOT_READY)` if they are in a gap, and `OperationalError` at an unknown entry.
    """
    bank, latest = event_filter.participant, snapshot.as_of
    check_bank_on_shard(snapshot, bank)
    viewer = Viewer("relay", participant=bank, everything=bank is None)
    snapshot, after = stop_before_gap(snapshot, viewer, after)
    payments = snapshot.tables.payments.c
    newest_position = snapshot.last_position
    if newest_position <= after.position:
        return EventBatch((), decode_position(newest_position), snapshot.as_of.time_ms, latest)
    limit_position = snapshot.connection.execute(
        select(payments.position)
        .where(payments.position > after.position, payments.position <= newest_position)
        .order_by(payments.position)
        .offset(payments_max - 1)
        .limit(1)
    ).scalar()
    end_position = newest_position if limit_position is None else limit_position
    end_position = _stop_before_unknown_entry(snapshot, bank, after.position, end_position)
    rows: list[Any] = []
    legs = (PAYER, PAYEE) if PAYMENT in event_filter.kinds else ()
    for leg in legs:
        conditions = [] if leg == PAYER else [settled_condition(snapshot)]
        if event_filter.participant is not None:
            account = payments.payer if leg == PAYER else payments.payee
            conditions.append(bank_condition(snapshot, account, event_filter.participant))
        in_range = payments.position.between(after.position + 1, end_position)
        query = payment_side_index_range(snapshot, leg, (in_range,), conditions).statement
        rows += snapshot.connection.execute(query.order_by(payments.position)).columns(*_COLUMNS)
    rows.sort(key=itemgetter(0, 1))  # by position, then leg
    time_ms = (
        snapshot.as_of.time_ms
        if end_position == newest_position
        else get_block_time_ms(snapshot, decode_position(end_position).height)
    )
    events: list[Event | PendingEvent] = [*_build_events(snapshot, event_filter, rows)]
    span = PositionSpan(after.position + 1, end_position)
    if pending_events := _read_pending_events(snapshot, event_filter, span, payments_max):
        events = sorted([*events, *pending_events], key=_event_cursor)
    return EventBatch(events, decode_position(end_position), time_ms, latest)


def _stop_before_unknown_entry(
    snapshot: ReadSnapshot, bank: int | None, after: int, end: int
) -> int:
    """Return the last position to publish. An event cannot be corrected after an upgrade."""
    table, payments = snapshot.tables.payments, snapshot.tables.payments.c
    query = select(func.min(payments.position)).where(~known_row_condition(table))
    if bank is not None:
        sides = payments.payer, payments.payee
        query = query.where(or_(*(bank_condition(snapshot, side, bank) for side in sides)))
    unknown = snapshot.connection.scalar(query.where(payments.position.between(after + 1, end)))
    if unknown is None:
        return end
    is_earlier = payments.position.between(after + 1, unknown - 1)
    if last := snapshot.connection.scalar(select(func.max(payments.position)).where(is_earlier)):
        return int(last)
    raise OperationalError(
        f"a later release wrote entry {decode_position(unknown)}. Upgrade the relay to resume"
    )


class BooksSource:
    """Reads events from the books database. Implements `publisher.Source`."""

    def __init__(self, database: Database, genesis: Genesis, event_filter: EventFilter) -> None:
        self._database = database
        self._books = Books(database, genesis)
        self._filter = event_filter
        self._is_network_checked = False

    async def read_events_after(self, place: LedgerPosition, payments_max: int) -> EventBatch:
        """Return the next batch of payment events after a ledger position.

        Raises:
            OperationalError: The database is not initialized yet.
            WrongNetwork: The database belongs to another network.
        """
        await self._check_network_once()
        return await self._books.run_query(read_events_after, self._filter, place, payments_max)

    async def latest_block(self) -> AsOf:
        """Return the latest block in the books database."""
        await self._check_network_once()
        return await self._books.run_query(lambda snapshot: snapshot.as_of)

    async def _check_network_once(self) -> None:
        """Check, on first use, that the database belongs to the expected network."""
        if not self._is_network_checked:
            await self._database.read(check_network, self._books.genesis)
            self._is_network_checked = True


def _read_pending_events(
    snapshot: ReadSnapshot, selection: EventFilter, span: PositionSpan, payments_max: int
) -> Sequence[PendingEvent]:
    """Return the authorization and deal events in a span of at most `payments_max` payments."""
    bank = snapshot.tables.pending.parties.c.bank
    is_party = true() if selection.participant is None else bank == selection.participant
    return list_pending_events(
        snapshot, is_party, selection.kinds, span, payments_max * EVENT_NUMBER_MAX
    ).lines


def _event_cursor(event: Event | PendingEvent) -> Cursor:
    if isinstance(event, PendingEvent):
        return event.cursor
    return Cursor(parse_position(event.entry.place), event.leg)


_COLUMNS: Final = (
    "position",
    "side",
    "account",
    "other",
    "asset",
    "moved_minor",
    "balance_minor",
    "amount_minor",
    "status",
    "reason",
    "id",
    "findings",
    "time_ms",
    "kind",
    "request",
    "leg",
    "payer",
    "payee",
)
"""The row's columns in the order in which `_build_events` unpacks them. Access by name would double
the processing time.
"""
_ACCOUNT: Final = _COLUMNS.index("account")
_COUNTERPARTY: Final = _COLUMNS.index("other")
_ASSET: Final = _COLUMNS.index("asset")
_REQUEST: Final = _COLUMNS.index("request")


def _build_events(
    snapshot: ReadSnapshot, event_filter: EventFilter, rows: Sequence[Any]
) -> list[Event]:
    """Convert rows of `_COLUMNS` to events, without the details that consumers may not see."""
    account_numbers = {row[_ACCOUNT] for row in rows} | {row[_COUNTERPARTY] for row in rows}
    parties = {
        number: Party(party.account.hex(), party.participant, party.bank)
        for number, party in parties_by_number(snapshot, account_numbers).items()
    }
    assets = assets_by_number(snapshot, {row[_ASSET] for row in rows})
    events = []
    refunds = find_refund_originals(snapshot, [row for row in rows if row[_REQUEST] is not None])
    for row in rows:
        position, leg, account_number, counterparty, asset_id, *columns = row
        moved_minor, balance, amount, status_number, reason_number, *columns = columns
        id_, encoded_findings, time_ms, kind, request, *_ = columns
        visible_details = event_filter.visible_details(leg)
        asset = assets[asset_id]
        if status_number == Status.HELD and PaymentDetail.WAITS not in visible_details:
            continue
        shows_findings = encoded_findings and PaymentDetail.FINDINGS in visible_details
        entry = Entry(
            account=parties[account_number].account,
            other=parties.get(counterparty),
            asset=asset.code,
            exponent=asset.exponent,
            moved_minor=str(moved_minor),
            balance_minor=str(balance),
            amount_minor=str(amount or 0),
            place=_format_position(position),
            time_ms=time_ms,
            status=STATUS_NAMES[status_number],
            reason=_visible_reason_code(reason_number, visible_details) if reason_number else None,
            id=id_.hex(),
            findings=_decode_findings(encoded_findings) if shows_findings else (),
        )
        if request is not None:
            request_hash = get_request_hash(row)
            refunded_position = refunds.get((position, leg // 2))
            entry = replace(
                entry,
                request=request_hash.hex() if request_hash else None,
                refunds=str(refunded_position) if refunded_position else None,
            )
            if is_marker_row(kind, row.payer, row.payee, request):
                entry = replace(entry, is_marker=True)
        if kind in DETAILED_KINDS:
            detail = view_models.LegDetail(kind, leg // 2, leg % 2 == PAYER)
            paid_minor = -amount if status_number == Status.SETTLED else 0
            entry = replace(entry, **detail.fields(moved_minor, paid_minor))
        events.append(Event(entry, leg))
    return (
        _add_customers(snapshot, event_filter.participant, events)
        if event_filter.for_bank
        else events
    )


def _add_customers(snapshot: ReadSnapshot, bank: int | None, events: list[Event]) -> list[Event]:
    """Set `customer` in the events of the payments of a bank's gateway."""
    ids = (bytes.fromhex(event.entry.id) for event in events)
    customers = load_hub_customers(snapshot.connection, bank, ids)
    for index, event in enumerate(events if customers else ()):
        entry = event.entry
        payer = entry.other.account if entry.other and event.leg % 2 != PAYER else entry.account
        if customer := customers.get((bytes.fromhex(entry.id), bytes.fromhex(payer))):
            events[index] = Event(replace(entry, customer=customer.hex()), event.leg)
    return events


def _visible_reason_code(number: int, visible: frozenset[PaymentDetail]) -> str | None:
    reason = BY_NUMBER.get(number)
    if reason is None or (reason in AML_REJECTION_REASONS and PaymentDetail.RULED not in visible):
        return None
    return reason.code


@lru_cache(maxsize=2)
def _format_position(position: int) -> str:
    """Format a ledger position. Cached because both legs of a payment share it."""
    return str(decode_position(position))


def _decode_findings(encoded: bytes) -> tuple[Finding, ...]:
    findings = serialize_findings(decode_known_findings(encoded), decode_limit_findings(encoded))
    return omit_screening(findings)
