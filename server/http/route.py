"""The route table entry: a route's required scopes, parameters and response types.

Access control (`server.http.middleware`) and the OpenAPI document (`server.http.openapi`) use the
same entries. Each server defines its own table.
"""

from dataclasses import dataclass
from typing import Final

from pydantic import BaseModel

from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server.auth.tokens import Scope

_AUTH_REFUSALS = (
    RejectReason.UNAUTHENTICATED,
    RejectReason.FORBIDDEN,
    RejectReason.QUOTA_SPENT,
    RejectReason.OVERLOADED,
)

PAYER_SCOPES: Final = frozenset({Scope.SUBMIT, Scope.READ_ACCOUNTS})
"""Scopes of a customer's payment app. It receives a receipt when it submits a payment, so it may
also fetch that receipt later.
"""


@dataclass(frozen=True, slots=True)
class Route:
    """An HTTP route with its required scopes and its request and response types."""

    name: str
    method: str
    path: str
    scopes: frozenset[Scope] | None
    summary: str
    response: type[BaseModel] | None
    """The response model, or None if there is none (metrics, the OpenAPI document, receipts and the
    genesis file).
    """
    request: type[BaseModel] | None = None
    query: tuple[tuple[str, str], ...] = ()
    """Query parameters as (name, description)."""
    media_types: tuple[str, ...] = ("application/json",)
    """Media types of a successful response."""
    refusals: tuple[RejectReason, ...] = ()
    for_payer: bool = False
    """If True, a token with both `submit` and `read:accounts` may also use the route, for payments
    that its accounts sent or received.
    """
    served_by_observer: bool = True
    is_streaming: bool = False
    """True for streaming routes, which have their own concurrency limit and are excluded from
    latency metrics.
    """

    short_response: type[BaseModel] | None = None
    """A more compact alternative to `response` that the client can request."""
    msgpack_request: str = ""
    """Describes the msgpack request body, or is empty if the route accepts only JSON."""
    msgpack_response: str = ""
    """Describes the msgpack response body, if `media_types` includes it."""

    def permits(self, scopes: frozenset[Scope]) -> bool:
        """Return whether a principal with `scopes` may use the route."""
        if self.scopes is None or scopes & self.scopes:
            return True
        return self.for_payer and scopes >= PAYER_SCOPES

    def possible_refusals(self) -> tuple[RejectReason, ...]:
        """Return the reason codes that this route can respond with."""
        return self.refusals if self.scopes is None else (*_AUTH_REFUSALS, *self.refusals)
