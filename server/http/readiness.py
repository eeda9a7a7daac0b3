"""Readiness checks and draining, shared by all servers.

`/readyz` fails while a service cannot do its work. `/readyz?scope=instance` ignores the causes that
concern the ledger. Those affect all instances, so a load balancer that acted on them would
also cut off the requests that need no new block.

The route is public, so a cause is a fixed text and the details go to the log.
"""

import asyncio
import os
from collections.abc import Coroutine, Sequence
from typing import Final

import structlog
from aiohttp import web

from tallystick.common.background_tasks import run_detached
from tallystick.common.errors import OperationalError
from tallystick.network.wire.errors import Refused
from tallystick.server.process.supervision_terms import DRAIN_DELAY_VARIABLE

DATABASE_UNAVAILABLE: Final = "the database is unavailable"
SHUTTING_DOWN: Final = "the service is shutting down"
CHECK_TIMEOUT_S: Final = 3.0
READINESS_QUERY: Final = {"scope": "`instance` ignores a stalled or lagging ledger."}

DRAIN_DELAY_S_MAX: Final = 5
DRAIN_S: Final = 8.0
"""Time from the start of draining until requests are cancelled. It is below the supervisor's
timeout for stopping a component.
"""
DRAINING: Final = web.AppKey("draining", asyncio.Event)
"""Set when the server starts to shut down."""

log = structlog.get_logger("tallystick.api")


async def run_check(
    check: Coroutine[object, object, object], cause: str = DATABASE_UNAVAILABLE
) -> list[str]:
    """Run a check of a dependency. Return `[cause]` if it fails or times out, otherwise `[]`."""
    try:
        async with asyncio.timeout(CHECK_TIMEOUT_S):
            await run_detached(check)
    except (OperationalError, Refused, TimeoutError) as error:
        log.warning("not ready", cause=cause, why=str(error) or "timeout")
        return [cause]
    return []


def build_readiness_response(
    request: web.Request, causes: Sequence[str], ledger_causes: Sequence[str] = (), **fields: object
) -> web.Response:
    """Return the response to `/readyz`: 503 if there is a cause or the server is draining.

    Args:
        causes: Why this instance cannot serve requests.
        ledger_causes: Why no instance can do the part of its work that needs the ledger.
        fields: Further fields of the JSON body.
    """
    missing = [*causes, *(() if request.query.get("scope") == "instance" else ledger_causes)]
    if DRAINING in request.app and request.app[DRAINING].is_set():
        missing.insert(0, SHUTTING_DOWN)
    body = {"ready": not missing, "missing": missing, **fields}
    return web.json_response(body, status=503 if missing else 200)


def read_drain_delay_s() -> int:
    """Return how long a server still accepts connections after `/readyz` has started to fail, so
    that load balancers notice. Raises `OperationalError` if the environment's value is invalid.
    """
    value = os.environ.get(DRAIN_DELAY_VARIABLE, "").strip() or "0"
    if not value.isdecimal() or int(value) > DRAIN_DELAY_S_MAX:
        raise OperationalError(
            f"{DRAIN_DELAY_VARIABLE} must be a whole number of seconds from 0 to {DRAIN_DELAY_S_MAX}"
        )
    return int(value)
