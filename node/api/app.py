"""Assembles the node's HTTP application from its routes and the shared middleware."""

import asyncio
from collections.abc import Sequence

from aiohttp import web

from tallystick.node.api import (
    backup,
    base_state,
    block_feed,
)
from tallystick.node.api.dependencies import DEPENDENCIES, SCHEDULER, ApiDependencies
from tallystick.node.api.description import ABOUT
from tallystick.node.api.scheduling import schedule_route
from tallystick.server.http.middleware import MiddlewareDependencies, make_application
from tallystick.server.http.openapi import OPENAPI, defer_document
from tallystick.server.http.route import Route


def make_app(dependencies: ApiDependencies, routes: Sequence[Route]) -> web.Application:
    """Create an application that serves exactly `routes`."""
    middleware_parts = MiddlewareDependencies(
        dependencies.gate, dependencies.quotas, dependencies.meters, dependencies.credentials
    )
    app = make_application(middleware_parts, [schedule_route(route) for route in routes])
    app[DEPENDENCIES] = dependencies
    app[backup.BACKUP_LOCK] = asyncio.Lock()
    app[base_state.DOWNLOADERS] = set()
    app[SCHEDULER] = dependencies.scheduler
    app[block_feed.LONG_POLLS] = set()
    app.on_shutdown.append(block_feed.end_long_polls)
    app[OPENAPI] = defer_document(routes, dependencies.version, ABOUT)
    return app
