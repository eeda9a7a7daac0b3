"""Defines a row of a server's route table: who may use the route, what it takes and what it answers.

Access, the OpenAPI document and the handlers all use the same rows (`server.http.middleware`, `server.http.openapi`). Not here: the tables
themselves.
"""

from dataclasses import dataclass
from typing import Final

from pydantic import BaseModel

from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server.auth.tokens import Scope

_GUARDED = (
    RejectReason.UNAUTHENTICATED,
    RejectReason.FORBIDDEN,
    RejectReason.QUOTA_SPENT,
    RejectReason.OVERLOADED,
)

PAYER: Final = frozenset({Scope.SUBMIT, Scope.READ_ACCOUNTS})
"""Scopes of a customer's app that pays. It hears the receipt of what it hands in, so it may ask for that again."""


@dataclass(frozen=True, slots=True)
class Route:
    """One route."""

    name: str
    method: str
    path: str
    scopes: frozenset[Scope] | None
    summary: str
    response: type[BaseModel] | None
    """None if the answer is not JSON with a schema of ours (metrics, the OpenAPI document, a receipt, the genesis
    file)."""
    request: type[BaseModel] | None = None
    query: tuple[tuple[str, str], ...] = ()
    """Query parameters, each with its meaning."""
    kinds: tuple[str, ...] = ("application/json",)
    """Content types of a successful answer."""
    refusals: tuple[RejectReason, ...] = ()
    for_payer: bool = False
    """True: also for a token with `submit` and `read:accounts`, about payments that its accounts made or received."""
    served_by_observer: bool = True
    lasts: bool = False
    """True for a stream. The number of streams has a bound of its own, and their duration says nothing about the
    server's speed."""

    short_response: type[BaseModel] | None = None
    """A more compact alternative to `response` that the client can request."""

    def permits(self, scopes: frozenset[Scope]) -> bool:
        """Return whether somebody with these scopes may use the route."""
        if self.scopes is None or scopes & self.scopes:
            return True
        return self.for_payer and scopes >= PAYER

    def possible_refusals(self) -> tuple[RejectReason, ...]:
        """Return the reasons with which this route may refuse; each has its status in `server.http.error_responses`."""
        return self.refusals if self.scopes is None else (*_GUARDED, *self.refusals)
