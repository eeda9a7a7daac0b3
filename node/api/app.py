"""Assembles the node's HTTP application from its routes, its handlers and the shared middleware."""

import asyncio
from collections.abc import Mapping, Sequence
from types import MappingProxyType
from typing import Final

from aiohttp import web

from tallystick.node.api import (
    address_lookup,
    assessment_exchange,
    backup,
    bank_feed,
    block_feed,
    checkpoints,
    control_reads,
    diagnostics,
    ledger_reads,
    root_keys,
    status_handlers,
    submission,
    validator_survey,
)
from tallystick.node.api.cpu_throttle import CpuThrottle
from tallystick.node.api.dependencies import CPU_THROTTLE, DEPENDENCIES, ApiDependencies
from tallystick.node.api.description import ABOUT
from tallystick.server.http.middleware import Handler, MiddlewareDependencies, make_application
from tallystick.server.http.openapi import OPENAPI, build_openapi_document, encode_document
from tallystick.server.http.route import Route

HANDLERS: Final[Mapping[str, Handler]] = MappingProxyType(
    {
        "submit": submission.submit_transactions,
        "assessments": assessment_exchange.exchange_assessments,
        "receipt": ledger_reads.get_receipt,
        "used_ids": ledger_reads.find_used_ids,
        "absence": ledger_reads.get_absence_proof,
        "transaction": ledger_reads.transaction,
        "account": ledger_reads.account,
        "limits": control_reads.get_limits,
        "controls": control_reads.get_controls,
        "pending": control_reads.get_pending_instruction,
        "deal": control_reads.get_deal,
        "address": address_lookup.check_account_address,
        "root_keys": root_keys.get_root_keys,
        "account_key": root_keys.check_account_key,
        "record": ledger_reads.get_record,
        "block": ledger_reads.get_block,
        "blocks": block_feed.get_blocks,
        "feed": bank_feed.get_feed,
        "incoming_findings": block_feed.get_incoming_findings,
        "checkpoint_latest": checkpoints.get_latest_checkpoint,
        "checkpoint": checkpoints.get_checkpoint,
        "consistency": checkpoints.get_consistency_proof,
        "epochs": checkpoints.get_epoch_steps,
        "links": checkpoints.get_block_hashes,
        "status": status_handlers.status,
        "clients": status_handlers.list_clients,
        "validators": validator_survey.survey_validators,
        "why_stalled": diagnostics.get_stall_report,
        "hand_over": status_handlers.transfer_leadership,
        "ready": status_handlers.sign_level_readiness,
        "backup": backup.download_backup,
        "evidence": diagnostics.list_evidence,
        "genesis": status_handlers.get_genesis,
        "healthz": status_handlers.get_liveness,
        "readyz": status_handlers.get_readiness,
        "metrics": status_handlers.get_metrics,
        "openapi": status_handlers.get_openapi,
    }
)


def make_app(
    dependencies: ApiDependencies,
    routes: Sequence[Route],
    handlers: Mapping[str, Handler] = HANDLERS,
) -> web.Application:
    """Create an application that serves exactly `routes`. Raises `InvariantError` if a route has no
    handler.
    """
    middleware_parts = MiddlewareDependencies(
        dependencies.gate, dependencies.quotas, dependencies.meters, dependencies.credentials
    )
    app = make_application(middleware_parts, routes, handlers)
    app[DEPENDENCIES] = dependencies
    app[backup.BACKUP_LOCK] = asyncio.Lock()
    app[CPU_THROTTLE] = CpuThrottle()
    app[block_feed.LONG_POLLS] = set()
    app.on_shutdown.append(block_feed.end_long_polls)
    app[OPENAPI] = encode_document(build_openapi_document(routes, dependencies.version, ABOUT))
    return app
