"""Schemas, route and handler for listing open authorizations, deals and queued payments."""

from typing import Annotated, Final

from aiohttp import web
from msgspec import Struct

from tallystick.network.proofs.history_entries import Hex, Minor, Party, PlaceText, openapi_enum
from tallystick.network.proofs.payment_refs import get_payment_reference
from tallystick.network.wire.errors import bad_request_error
from tallystick.network.wire.transactions.codec import encode
from tallystick.services.books.api.dependencies import get_viewer, run_query
from tallystick.services.books.api.query_parameters import (
    parse_account_param,
    parse_digest_param,
    parse_int_param,
)
from tallystick.services.books.api.route_table import QUERY, BooksRouteTable
from tallystick.services.books.api.route_terms import (
    ACCOUNT_REFUSALS,
    LIMIT_PARAM,
    MIN_HEIGHT_PARAM,
    READERS,
)
from tallystick.services.books.api.serializers import build_document
from tallystick.services.database.cursor import parse_position
from tallystick.services.database.queries import pending
from tallystick.services.database.view_models import AsOf

_STATES: Final = {name: state for state, name in pending.STATE_NAMES.items()}


class PendingLeg(Struct, frozen=True, kw_only=True):
    """One leg of a pending payment."""

    leg: int
    payer: Party
    payee: Party
    asset: str
    exponent: int
    amount_minor: Minor


class TermDifference(Struct, frozen=True, kw_only=True):
    """One difference between a deal's committed terms and those that the counterparty offered."""

    field: Annotated[
        str, openapi_enum("settle_by_ms", "leg", "payer", "payee", "asset", "amount_minor")
    ]
    leg: int | None
    committed: str | None
    offered: str | None


class Mismatch(Struct, frozen=True, kw_only=True):
    """The counterparty's latest deal commitment that was rejected with `TERMS_DIFFER`."""

    place: PlaceText
    differences: list[TermDifference]


class PendingPayment(Struct, frozen=True, kw_only=True):
    """An open authorization, a deal that is waiting for its counterparty, or a queued payment."""

    place: PlaceText
    time_ms: int
    type: Annotated[str, openapi_enum("authorization", "deal", "queued")]
    digest: Hex
    id: Hex
    payer: Party
    """The account that signed the instruction."""
    capturer: Party | None
    counterparty: Party | None
    """For a deal, the account that has yet to commit."""
    request: Hex | None
    """The payment request's commitment, or the hash of the deal's name."""
    until_ms: int
    legs: list[PendingLeg]
    transaction: Hex
    """The signed instruction."""
    mismatch: Mismatch | None


class PendingPayments(Struct, frozen=True, kw_only=True):
    """One page of pending payments, oldest first."""

    pending: list[PendingPayment]
    next: PlaceText | None
    """Pass this as `after` to get the next page; null on the last page."""
    as_of: AsOf


ROUTES: Final = BooksRouteTable(has_etags=True, refusals=ACCOUNT_REFUSALS)


@ROUTES.add(
    "pending",
    "GET /v1/pending",
    READERS,
    query={
        "account": "Return only the payments to which this account is a party.",
        "type": "authorization, deal or queued.",
        "request": "A payment request's commitment or the hash of a deal's name, in hex.",
        "after": "Return only payments after this position.",
        **LIMIT_PARAM,
        **MIN_HEIGHT_PARAM,
    },
)
async def list_pending_payments(request: web.Request) -> PendingPayments:
    """List the open authorizations, deals and queued payments to which you are a party."""
    query = request[QUERY]
    if "type" in query and query["type"] not in _STATES:
        raise bad_request_error(f"type must be one of: {', '.join(_STATES)}.")
    request_hash = None
    if "request" in query:
        request_hash = parse_digest_param(query["request"].removeprefix("0x"), "request")
    pending_query = pending.PendingQuery(
        account=parse_account_param(query["account"], "account") if "account" in query else None,
        state=_STATES.get(query.get("type", "")),
        request=request_hash,
        after=parse_position(query["after"]) if "after" in query else None,
        limit=parse_int_param(query.get("limit", "50"), "limit"),
    )
    page = await run_query(
        request, pending.list_pending_payments, get_viewer(request), pending_query
    )
    return build_document(PendingPayments, page, pending=map(serialize_pending_payment, page.lines))


def serialize_pending_payment(payment: pending.PendingPayment) -> PendingPayment:
    """Serialize an open authorization, the first side of a deal, or a queued payment."""
    instruction = payment.instruction
    return build_document(
        PendingPayment,
        payment,
        type=pending.STATE_NAMES[payment.state],
        id=instruction.id,
        request=get_payment_reference(instruction) or None,
        until_ms=instruction.settle_by_ms,
        legs=[build_document(PendingLeg, leg, leg=index) for index, leg in enumerate(payment.legs)],
        transaction=encode(instruction),
    )
