"""Assembles the node's HTTP application from its routes, its handlers and the shared middleware."""

import asyncio
from collections.abc import Mapping, Sequence
from types import MappingProxyType
from typing import Final

from aiohttp import web

from tallystick.node.api import (
    address_lookup,
    backup,
    block_feed,
    checkpoints,
    control_reads,
    diagnostics,
    ledger_reads,
    root_keys,
    status_handlers,
    submission,
)
from tallystick.node.api.cpu_throttle import CpuThrottle
from tallystick.node.api.dependencies import PARTS, TURNS, ApiParts
from tallystick.node.api.description import ABOUT
from tallystick.server.http.middleware import Handler, MiddlewareParts, make_application
from tallystick.server.http.openapi import OPENAPI, encode_document, openapi_document
from tallystick.server.http.route import Route

HANDLERS: Final[Mapping[str, Handler]] = MappingProxyType(
    {
        "submit": submission.submit,
        "receipt": ledger_reads.receipt,
        "used_ids": ledger_reads.used_ids,
        "absence": ledger_reads.absence,
        "transaction": ledger_reads.transaction,
        "account": ledger_reads.account,
        "limits": control_reads.limits,
        "controls": control_reads.controls,
        "pending": control_reads.pending,
        "deal": control_reads.deal,
        "address": address_lookup.address,
        "root_keys": root_keys.root_keys,
        "account_key": root_keys.account_key,
        "record": ledger_reads.record,
        "block": ledger_reads.block,
        "blocks": block_feed.blocks,
        "incoming_findings": block_feed.incoming_findings,
        "checkpoint_latest": checkpoints.newest,
        "checkpoint": checkpoints.at_height,
        "consistency": checkpoints.consistency,
        "links": checkpoints.links,
        "status": status_handlers.status,
        "clients": status_handlers.list_clients,
        "why_stalled": diagnostics.why_stalled,
        "hand_over": status_handlers.hand_over,
        "ready": status_handlers.ready,
        "backup": backup.backup,
        "evidence": diagnostics.evidence,
        "genesis": status_handlers.genesis,
        "healthz": status_handlers.healthz,
        "readyz": status_handlers.readyz,
        "metrics": status_handlers.metrics,
        "openapi": status_handlers.openapi,
    }
)


def make_app(
    parts: ApiParts, routes: Sequence[Route], handlers: Mapping[str, Handler] = HANDLERS
) -> web.Application:
    """Create an application that serves exactly `routes`. Raises `InvariantError` if a route has no
    handler.
    """
    front = MiddlewareParts(parts.gate, parts.quotas, parts.meters, parts.credentials)
    app = make_application(front, routes, handlers)
    app[PARTS] = parts
    app[backup.BACKING_UP] = asyncio.Lock()
    app[TURNS] = CpuThrottle()
    app[block_feed.WAITING] = set()
    app.on_shutdown.append(block_feed.end_waits)
    app[OPENAPI] = encode_document(openapi_document(routes, parts.version, ABOUT))
    return app
