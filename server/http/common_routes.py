"""The routes that several servers serve with the same handler."""

from typing import Final

from aiohttp import web

from tallystick.server.http.openapi import OPENAPI
from tallystick.server.http.route import RouteTable
from tallystick.server.http.schemas import HealthResponse

LIVENESS: Final = RouteTable()
DESCRIPTION: Final = RouteTable()


@LIVENESS.add("healthz", "GET /healthz", None, response=HealthResponse)
async def get_liveness(_: web.Request) -> web.Response:
    """Liveness check. Returns 200 while the process is running."""
    return web.json_response({"status": "ok"})


@DESCRIPTION.add("openapi", "GET /openapi.json", None)
async def get_openapi(request: web.Request) -> web.Response:
    """Get this OpenAPI document."""
    return web.Response(body=request.app[OPENAPI](), content_type="application/json")
