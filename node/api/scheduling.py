"""Decides which requests take turns in the node's scheduler, and whose share they use."""

from collections.abc import Callable, Coroutine
from dataclasses import replace
from typing import Any, Final, TypeVar

from aiohttp import web

from tallystick.common.turn_queue import Caller
from tallystick.node.api.dependencies import SCHEDULER
from tallystick.node.runtime.scheduler import end_step
from tallystick.server.auth.tokens import Principal
from tallystick.server.http.middleware import PRINCIPAL
from tallystick.server.http.route import Route

T = TypeVar("T")

DIRECT_ROUTES: Final = frozenset(
    {"submit", "assessments", "healthz", "readyz", "openapi", "hand_over", "backup"}
)
"""The routes that do not wait for a turn. `node/COSTS.md` says what limits each of them."""


def identify_caller(principal: Principal | None, route_name: str) -> Caller:
    """Return whose share a request uses. A bank's customers share one apart from the bank's own, so
    that they cannot hold up its services.
    """
    if principal is None:
        return Caller("anonymous", route_name)
    if principal.participant is None:
        return Caller(("principal", principal.name), route_name)
    group = "customers" if principal.is_customer else "bank"
    return Caller((group, principal.participant), (principal.name, route_name))


def schedule_route(route: Route) -> Route:
    """Return the route with a handler that takes turns, unless it is one of `DIRECT_ROUTES`."""

    async def respond(request: web.Request) -> web.StreamResponse:
        return await route.handler(request)

    async def respond_in_turns(request: web.Request) -> web.StreamResponse:
        caller = identify_caller(request.get(PRINCIPAL), route.name)
        scheduler = request.app[SCHEDULER]
        return await scheduler.run(caller, respond(request), lambda: request.transport is None)

    return route if route.name in DIRECT_ROUTES else replace(route, handler=respond_in_turns)


async def run_in_turns(request: web.Request, work: Coroutine[Any, Any, T]) -> T:
    """Schedule a costly part of a submission."""
    return await request.app[SCHEDULER].run(identify_caller(request[PRINCIPAL], "submit"), work)


async def call_in_turn(request: web.Request, function: Callable[[], T]) -> T:
    """Call a costly function in a separate turn, whether or not the route is scheduled."""

    async def call_function() -> T:
        await end_step()
        return function()

    return await run_in_turns(request, call_function())
