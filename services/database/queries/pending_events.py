"""Queries for the events of authorizations and deals: when each began, and how it ended.

Every party gets the same events. They contain no reason and no findings. Holds for review, queued
payments and rejections on entry have none, so an event cannot tip off a payee.
"""

from collections.abc import Iterator, Sequence
from operator import attrgetter
from typing import Any, Final, NamedTuple

from sqlalchemy import ColumnElement, select

from tallystick.network.proofs.payment_refs import get_payment_reference
from tallystick.network.proofs.pending_events import (
    EVENT_NUMBER_MAX,
    PendingEventType,
    event_number,
    event_type,
)
from tallystick.network.proofs.pending_records import PendingState
from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.errors import bad_request_error
from tallystick.network.wire.transactions import all_parties
from tallystick.services.database.cursor import Cursor, LedgerPosition, decode_position
from tallystick.services.database.queries.index_scan import PositionSpan, truncate_page
from tallystick.services.database.queries.name_lookup import (
    load_assets_by_code,
    load_parties_by_account,
)
from tallystick.services.database.queries.pending import decode_instruction
from tallystick.services.database.queries.periods import height_expression
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.view_models import Page, Party

PAYMENT: Final = "payment"
_STATES: Final = {"authorization": PendingState.CAPTURE, "deal": PendingState.COUNTERPARTY}
EVENT_KINDS: Final = (PAYMENT, *_STATES)
"""The kinds of events that a subscriber can select."""
PAYMENTS_ONLY: Final = frozenset({PAYMENT})
"""The default selection. Earlier clients would misread any other event as a payment."""


class PendingEvent(NamedTuple):
    """One party's event for an authorization or a deal."""

    cursor: Cursor
    type: PendingEventType
    time_ms: int
    account: bytes
    document: dict[str, Any]
    """The event's JSON object, which is the same in streams, webhooks and Kafka."""


def parse_event_kinds(names: Sequence[str]) -> frozenset[str]:
    """Validate a selection of event kinds. Raises `Refused(BAD_REQUEST)` if it is invalid."""
    kinds = frozenset(name.strip().lower() for name in names)
    if not kinds or not kinds.issubset(EVENT_KINDS):
        message = f"events must list one or more of: {', '.join(EVENT_KINDS)}."
        raise bad_request_error(message)
    return kinds


def list_pending_events(
    snapshot: ReadSnapshot,
    is_party: ColumnElement[bool],
    kinds: frozenset[str],
    span: PositionSpan,
    limit: int,
) -> Page[PendingEvent]:
    """Return one page of the events in `span`, oldest first. A page never splits a position.

    `is_party` selects the rows of `parties` whose events the caller may see.
    """
    parties = snapshot.tables.pending.parties.c
    rows = list[Any]()
    states = [int(state) for kind, state in _STATES.items() if kind in kinds]
    position_columns = (parties.position, parties.ended) if states else ()
    for position in position_columns:
        rows += snapshot.connection.execute(
            select(position.label("position"), parties.digest, parties.account)
            .where(is_party, parties.state.in_(states), position.between(span.low, span.high))
            .order_by(position)
            .limit(limit + EVENT_NUMBER_MAX)
        )
    page = truncate_page(sorted(rows, key=attrgetter("position")), limit, stop_position=None)
    events = sorted(_build_events(snapshot, page.rows), key=attrgetter("cursor")) if rows else ()
    return Page(tuple(events), snapshot.as_of, page.next)


def find_pending_event_accounts(snapshot: ReadSnapshot, after: LedgerPosition) -> set[bytes]:
    """Return the parties to the pending payments that began or ended after a position."""
    parties = snapshot.tables.pending.parties.c
    return {
        account
        for position in (parties.position, parties.ended)
        for account in snapshot.connection.scalars(
            select(parties.account).where(position > after.position)
        )
    }


def _build_events(snapshot: ReadSnapshot, rows: Sequence[Any]) -> Iterator[PendingEvent]:
    bodies = snapshot.tables.pending.bodies
    bodies_query = select(bodies).where(bodies.c.digest.in_({row.digest for row in rows}))
    instructions = {
        digest: decode_instruction(body)
        for digest, body in snapshot.connection.execute(bodies_query)
    }
    outcomes = _load_outcomes(snapshot, {row.position for row in rows})
    accounts = (
        account for instruction in instructions.values() for account in all_parties(instruction)
    )
    party_documents = {
        account: _party_fields(party)
        for account, party in load_parties_by_account(snapshot, accounts).items()
    }
    asset_codes = (leg.asset for instruction in instructions.values() for leg in instruction.legs)
    assets = load_assets_by_code(snapshot, asset_codes)
    for position, digest, account in rows:
        instruction = instructions[digest]
        outcome = outcomes[position]
        if (type_name := event_type(instruction, outcome.status)) is None:
            continue
        cursor = Cursor(decode_position(position), event_number(instruction, account))
        is_capture = instruction.is_authorization and outcome.status == Status.SETTLED
        legs = [
            {
                "leg": number,
                "payer": party_documents[leg.debtor],
                "payee": party_documents[leg.creditor],
                "asset": leg.asset,
                "exponent": assets[leg.asset].exponent,
                "amount_minor": str(leg.amount_minor),
            }
            for number, leg in enumerate(instruction.legs)
        ]
        capturer = party_documents[instruction.capturer] if instruction.is_authorization else None
        counterparty = instruction.counterparty
        document = {
            "type": type_name,
            "place": str(cursor.place),
            "cursor": str(cursor),
            "time_ms": outcome.time_ms,
            "account": account.hex(),
            "digest": digest.hex(),
            "id": instruction.id.hex(),
            "payer": party_documents[instruction.account],
            "capturer": capturer,
            "counterparty": None if counterparty is None else party_documents[counterparty],
            "request": get_payment_reference(instruction).hex() or None,
            "until_ms": instruction.settle_by_ms,
            "legs": legs,
            "captured_minor": str(outcome.amount_minor) if is_capture else None,
        }
        yield PendingEvent(cursor, type_name, outcome.time_ms, account, document)


def _load_outcomes(snapshot: ReadSnapshot, positions: set[int]) -> dict[int, Any]:
    """Return the status, amount and block time of the outcome at each position."""
    payments, blocks = snapshot.tables.payments, snapshot.tables.blocks
    outcomes_query = (
        select(*payments.c["position", "status", "amount_minor"], blocks.c.time_ms)
        .join_from(payments, blocks, blocks.c.height == height_expression(payments.c.position))
        .where(payments.c.position.in_(positions))
    )
    return {outcome.position: outcome for outcome in snapshot.connection.execute(outcomes_query)}


def _party_fields(party: Party) -> dict[str, Any]:
    return {"account": party.account.hex(), "participant": party.participant, "bank": party.bank}
