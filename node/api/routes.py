"""Lists the modules that declare the node's routes, and derives the routes of each kind of node.

An observer serves only routes marked `served_by_observer`, and requires `read:all` for the
protected ones.
"""

from dataclasses import replace
from typing import Final

from tallystick.node.api import (
    address_lookup,
    assessment_exchange,
    backup,
    bank_feed,
    base_state,
    block_feed,
    checkpoints,
    control_reads,
    diagnostics,
    ledger_reads,
    root_keys,
    schemas,
    state_reads,
    status_handlers,
    submission,
    validator_survey,
)
from tallystick.node.api.route_terms import ALL_READERS
from tallystick.server.http import common_routes
from tallystick.server.http.client_levels import build_clients_route
from tallystick.server.http.metrics import METRICS_READERS
from tallystick.server.http.route import Route

_AT_PARAM: Final = {
    "at": (
        "The height of another validator's signed response. Return only this validator's "
        "signatures for that height, as msgpack. Ignored with `read:all`."
    )
}

ROUTES: Final[tuple[Route, ...]] = (
    *submission.ROUTES,
    *assessment_exchange.ROUTES,
    *ledger_reads.ROUTES,
    *state_reads.ROUTES,
    *control_reads.ROUTES,
    *address_lookup.ROUTES,
    *root_keys.ROUTES,
    *block_feed.ROUTES,
    *bank_feed.ROUTES,
    *base_state.ROUTES,
    *checkpoints.ROUTES,
    *diagnostics.ROUTES,
    *validator_survey.ROUTES,
    *backup.ROUTES,
    *status_handlers.ROUTES,
    build_clients_route(status_handlers.list_clients),
    *common_routes.DESCRIPTION,
)


def observer_routes() -> tuple[Route, ...]:
    """Return an observer's routes, which are read-only. The protected ones, except for metrics,
    require `read:all`.
    """
    return tuple(
        route
        if route.scopes in (None, METRICS_READERS)
        else replace(route, scopes=ALL_READERS, for_payer=False)
        for route in ROUTES
        if route.served_by_observer
    )


def confidential_routes() -> tuple[Route, ...]:
    """Return a confidential validator's routes, whose state reads also accept `at`."""
    return tuple(_make_confidential(route) if route.is_signed_read else route for route in ROUTES)


def _make_confidential(route: Route) -> Route:
    return replace(
        route,
        query={**route.query, **_AT_PARAM},
        media_types=(*route.media_types, "application/msgpack"),
        response=schemas.ConfidentialAccountResponse if route.response else None,
        msgpack_response="msgpack [[statement, ...], epoch step or nil, [signature, ...]]",
    )
