"""The routes from which the bank's payment hub fetches and acknowledges the outbox."""

from typing import Annotated, Final

from aiohttp import web
from pydantic import BaseModel, ConfigDict, Field, ValidationError

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server.auth.tokens import Scope
from tallystick.server.http.json_body import parse_json_body
from tallystick.server.http.middleware import PRINCIPAL, reauthorize
from tallystick.server.http.readiness import DRAINING
from tallystick.server.http.route import RouteTable
from tallystick.services.iso.delivery.outbox import BATCH_MAX, Outbox
from tallystick.services.iso.store.outbox_store import Kind

RESPONSE_BYTES_MAX: Final = 8_000_000
"""Size of the documents after which a response ends."""

QUERY_PATTERNS: Final = {
    "wait": r"^[0-9]+(\.[0-9]+)?$",
    "limit": "^[0-9]+$",
    "kind": "^(out|received|booked|offers|credited)$",
    "claim": "^[0-9]+$",
}
OUTBOX: Final = web.AppKey("outbox", Outbox)
BANK: Final = web.AppKey("bank", int)
ROUTES: Final = RouteTable(refusals=(RejectReason.BAD_REQUEST, RejectReason.NOT_READY))
_SCOPES: Final = frozenset({Scope.OUTBOX})


class _FetchQuery(BaseModel):
    model_config = ConfigDict(extra="forbid")

    wait: float = Field(0, ge=0, le=30)
    limit: int = Field(100, ge=1, le=BATCH_MAX)
    kind: Kind | None = None
    claim: int = Field(0, ge=0, le=300)


class OutboxMessage(BaseModel):
    """An ISO 20022 message that is waiting for your bank's payment hub to fetch it."""

    id: str = Field(
        description="The message id, which stays the same on redelivery. Use it to detect duplicates."
    )
    kind: Kind = Field(
        description="A response, another bank's message, a notification, an offer or its status, "
        "or a payment that a customer's ledger account has received."
    )
    document: str = Field(description="The ISO 20022 message, as XML.")
    traceparent: str | None = Field(
        None, description="The W3C trace context, if the message is traced."
    )


class OutboxPage(BaseModel):
    """Unacknowledged messages, oldest first."""

    messages: list[OutboxMessage]


class OutboxAcknowledgement(BaseModel):
    """The ids of the messages that the payment hub has stored."""

    ids: list[Annotated[str, Field(max_length=100)]] = Field(max_length=BATCH_MAX)


class AcknowledgedCount(BaseModel):
    """The number of messages that the acknowledgement removed from the outbox."""

    acknowledged: int


@ROUTES.add(
    "iso_outbox",
    "GET /v1/iso20022/outbox",
    _SCOPES,
    query={
        "wait": "Seconds to wait for a message, up to 30. The default is 0.",
        "limit": "The maximum number of messages, up to 500. The default is 100.",
        "kind": "Only messages of this kind: `out`, `received`, `credited`, `booked` or `offers`.",
        "claim": "Seconds to hide the messages from other requests, up to 300. The default is 0.",
    },
)
async def _fetch_messages(request: web.Request) -> OutboxPage:
    """Fetch responses, other banks' messages and notifications. A message stays in the outbox, and
    is returned again, until you acknowledge it.
    """
    outbox = _get_outbox(request)
    try:
        query = _FetchQuery.model_validate(dict(request.query))
    except ValidationError as error:
        first_error = error.errors()[0]
        detail = f"{first_error['loc'][0]}: {first_error['msg']}"
        raise Refused(RejectReason.BAD_REQUEST, detail) from None

    def is_stopping() -> bool:
        reauthorize(request)
        return request.app[DRAINING].is_set() or request.transport is None

    contents = await outbox.fetch(
        query.kind, query.limit, query.claim * 1_000, query.wait, is_stopping
    )
    traces = await outbox.trace_delivery(list(contents))
    messages, size = [], 0
    for entry, content in contents.items():
        text, trace = content.decode(), traces.get(entry)
        messages.append(
            OutboxMessage(id=entry.id, kind=entry.kind, document=text, traceparent=trace)
        )
        if (size := size + len(content)) >= RESPONSE_BYTES_MAX:
            break
    return OutboxPage(messages=messages)


@ROUTES.add(
    "iso_outbox_ack", "POST /v1/iso20022/outbox/ack", _SCOPES, request=OutboxAcknowledgement
)
async def _acknowledge_messages(request: web.Request) -> AcknowledgedCount:
    """Remove messages from the outbox. Unknown ids are ignored, so the request is safe to retry."""
    outbox = _get_outbox(request)
    body = await parse_json_body(request, OutboxAcknowledgement)
    return AcknowledgedCount(acknowledged=await outbox.acknowledge(body.ids))


def require_own_bank(request: web.Request) -> None:
    """Raise `Refused` unless the caller may act for the whole of the gateway's bank."""
    principal = request[PRINCIPAL]
    if principal.participant != request.app[BANK]:
        raise Refused(
            RejectReason.FORBIDDEN,
            "This gateway belongs to another bank. Use your own bank's gateway.",
        )
    if principal.accounts:
        raise Refused(
            RejectReason.FORBIDDEN,
            "A token that is restricted to accounts cannot use the gateway, which acts for "
            "the whole bank.",
        )


def _get_outbox(request: web.Request) -> Outbox:
    require_own_bank(request)
    if request.app[OUTBOX].folder is not None:
        raise Refused(
            RejectReason.BAD_REQUEST,
            'This gateway writes its output to folders. Set deliver_to = "https" in iso.toml.',
        )
    return request.app[OUTBOX]
