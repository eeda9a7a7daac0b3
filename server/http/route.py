"""Declares a route on its handler, with its scopes, parameters and response types.

Access control (`server.http.middleware`) and the OpenAPI document (`server.http.openapi`) use the
same declaration. Each module of handlers has one `RouteTable`, and a server lists its tables:

    ROUTES = RouteTable()

    @ROUTES.add("epochs", "GET /v1/epochs", READERS, query={"from": "The first epoch."})
    async def get_epochs(request: web.Request) -> EpochsResponse:
        '''Get the changes of the validator set.'''
"""

import inspect
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, Final, TypeAlias, TypeVar, get_type_hints

from aiohttp import hdrs, web
from pydantic import BaseModel

from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server.auth.tokens import Scope

Handler: TypeAlias = Callable[[web.Request], Awaitable[web.StreamResponse]]
DocumentHandler: TypeAlias = Callable[[web.Request], Awaitable[Any]]
"""A handler that returns either a response or the document to send."""
H = TypeVar("H", bound=DocumentHandler)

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
class Endpoint:
    """A method and path with its handler. API routes and web pages extend it."""

    method: str
    path: str
    handler: Handler


@dataclass(frozen=True, slots=True)
class Route(Endpoint):
    """An HTTP route with its required scopes and its request and response types."""

    name: str
    """The OpenAPI operation id, which metric labels and rate limit settings also use."""
    scopes: frozenset[Scope] | None
    """Any one of these is sufficient. None makes the route public."""
    summary: str
    response: type[BaseModel] | None = None
    """The response model, or None if there is none (metrics, the OpenAPI document, receipts and the
    genesis file).
    """
    request: type[BaseModel] | None = None
    query: Mapping[str, str] = field(default_factory=dict)
    """The description of each query parameter, by name."""
    media_types: tuple[str, ...] = ("application/json",)
    """Media types of a successful response."""
    refusals: tuple[RejectReason, ...] = ()
    for_payer: bool = False
    """If True, a token with both `submit` and `read:accounts` may also use the route, for payments
    that its accounts sent or received.
    """
    served_by_observer: bool = True
    is_signed_read: bool = False
    """True if a confidential validator answers with its signature, and co-signs other answers."""
    is_streaming: bool = False
    """Streaming routes have their own concurrency limit and are excluded from latency metrics."""

    short_response: type[BaseModel] | None = None
    """A more compact alternative to `response` that the client can request."""
    msgpack_request: str = ""
    """Describes the msgpack request body, or is empty if the route accepts only JSON."""
    msgpack_response: str = ""
    """Describes the msgpack response body, if `media_types` includes it."""
    raw_request: Mapping[str, str] = field(default_factory=dict)
    """The description of a request body without a model, by media type."""
    wire_format: str = ""
    """For a JSON response without a model, the section of the wire formats that specifies it."""
    other_responses: Mapping[int, str] = field(default_factory=dict)
    """The description of each other response that is not a problem document, by status. An error
    has the route's first media type, and any other status has no body.
    """

    def permits(self, scopes: frozenset[Scope]) -> bool:
        """Return whether a principal with `scopes` may use the route."""
        if self.scopes is None or scopes & self.scopes:
            return True
        return self.for_payer and scopes >= PAYER_SCOPES

    def possible_refusals(self) -> tuple[RejectReason, ...]:
        """Return the reason codes that this route can respond with."""
        return self.refusals if self.scopes is None else (*_AUTH_REFUSALS, *self.refusals)


class RouteTable:
    """The routes of one module. `defaults` apply to each route that does not override them."""

    def __init__(self, **defaults: Any) -> None:
        self._defaults = defaults
        self._routes: list[Route] = []

    def __iter__(self) -> Iterator[Route]:
        return iter(self._routes)

    def add(
        self, name: str, endpoint: str, scopes: frozenset[Scope] | None, **options: Any
    ) -> Callable[[H], H]:
        """Return a decorator that declares its handler as a route.

        The first paragraph of the handler's docstring is the published summary. If the handler
        returns a document instead of a response, its return type is the response model.

        Args:
            endpoint: The method and path, such as `GET /v1/status`.
            options: Further fields of `Route`.
        """
        method, path = endpoint.split()

        def declare(handler: H) -> H:
            summary = " ".join((inspect.getdoc(handler) or "").partition("\n\n")[0].split())
            fields = {"summary": summary, "handler": handler, **self._defaults, **options}
            return_type = get_type_hints(handler)["return"]
            if not issubclass(return_type, web.StreamResponse):
                fields |= {"response": return_type, "handler": self._wrap_document_handler(handler)}
            route = self.build_route(method=method, path=path, name=name, scopes=scopes, **fields)
            self._routes.append(route)
            return handler

        return declare

    def build_route(self, **fields: Any) -> Route:
        """Create a route. A subclass may accept further options and wrap the handler."""
        return Route(**fields)

    def encode_document(self, request: web.Request, document: Any) -> web.Response:
        """Return the response for a document that a handler has returned."""
        return model_response(document)

    def _wrap_document_handler(self, handler: DocumentHandler) -> Handler:
        async def handle(request: web.Request) -> web.Response:
            return self.encode_document(request, await handler(request))

        return handle


def model_response(model: BaseModel, status: int = 200) -> web.Response:
    """Return a JSON response whose body is `model`."""
    return web.json_response(text=model.model_dump_json(), status=status)


def add_endpoints(app: web.Application, endpoints: Iterable[Endpoint]) -> set[tuple[str, str]]:
    """Serve `endpoints`, with HEAD for every GET, and return their (method, path) pairs."""
    served = set()
    for endpoint in endpoints:
        is_get = endpoint.method == hdrs.METH_GET
        for method in (hdrs.METH_GET, hdrs.METH_HEAD) if is_get else (endpoint.method,):
            app.router.add_route(method, endpoint.path, endpoint.handler)
            served.add((method, endpoint.path))
    return served
