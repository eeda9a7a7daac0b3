"""Handlers for status, health checks, metrics, leadership transfer, upgrade readiness, and the
genesis and OpenAPI documents.

A node is ready if it can settle transactions: it has caught up, is connected to a quorum of
validators and has not halted.
"""

from collections.abc import Sequence

import structlog
from aiohttp import web

from tallystick.contracts.protocol_levels import LEVELS, NEWEST, level_digest
from tallystick.network.proofs.governance_records import GOVERNOR, ROLE, role_key
from tallystick.network.wire.errors import Refused, present
from tallystick.network.wire.genesis import genesis_to_json
from tallystick.network.wire.ids import NodeId, ParticipantId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.node.api import schemas
from tallystick.node.api.dependencies import PARTS, ApiParts
from tallystick.node.api.diagnostics import lag
from tallystick.node.api.ports import StatusView
from tallystick.server.auth.tokens import Scope
from tallystick.server.http.client_levels import CLIENT_LEVELS
from tallystick.server.http.metrics import metrics_response
from tallystick.server.http.middleware import PRINCIPAL
from tallystick.server.http.openapi import OPENAPI

log = structlog.get_logger("tallystick.operations")


def missing_for_ready(parts: ApiParts) -> tuple[str, ...]:
    """Return the reasons why the node is not ready, or an empty tuple if it is."""
    status = parts.node.status()
    missing: list[str] = []
    if status.halted is not None:
        missing.append(f"halted: {status.halted}")
    missing += lag(status, parts.now_ms(), parts.ready_lag_ms)
    missing += parts.machine()
    members = parts.network.members
    if parts.audit is None and status.node not in members:
        missing.append(
            f"node {status.node} is not a validator in epoch {status.epoch} and accepts no "
            "transactions"
        )
    if lacking := members_missing(parts, status):
        wanted = members.quorum if parts.audit is None else 1
        missing.append(f"{wanted - lacking} of {len(members)} members are up, {wanted} are needed")
    if parts.audit is not None and (divergence := parts.audit().divergence) is not None:
        missing.append(f"divergence: {divergence}")
    return tuple(missing)


def members_missing(parts: ApiParts, status: StatusView) -> int:
    """Return how many more validators must connect for this node to operate. A validator needs a
    quorum, including itself, and an observer needs one validator.
    """
    members = parts.network.members
    up = {*status.peers_up, status.node}
    wanted = members.quorum if parts.audit is None else 1
    return max(0, wanted - sum(1 for member in members.ids if member in up))


async def status(request: web.Request) -> web.Response:
    """Respond with the node's height, view, peers and readiness."""
    parts = request.app[PARTS]
    now, network = parts.node.status(), parts.network
    audit = None if parts.audit is None else parts.audit()
    up: Sequence[int] = now.peers_up
    answer = schemas.StatusResponse(
        network=network.genesis.name,
        chain=network.chain,
        genesis_hash=network.hash.hex(),
        node=now.node,
        role="member" if audit is None else "observer",
        engine=now.engine,
        epoch=now.epoch,
        view=now.view,
        leader=now.leader,
        height=now.height,
        first=now.first,
        link=now.link.hex(),
        state_root=now.state_root.hex(),
        block_time_ms=now.block_time_ms,
        pool_size=now.pool_size,
        in_flight=now.in_flight,
        peers_up=sorted(up),
        members=[
            schemas.Member(id=m.id, name=m.name, up=None if m.id == now.node else m.id in up)
            for m in network.voters
        ],
        waiting_for=now.waiting_for,
        alarm=now.alarm,
        halted=now.halted,
        ready=not missing_for_ready(parts),
        release=parts.version,
        level=parts.node.reader.level,
        level_newest=NEWEST,
        audit=None
        if audit is None
        else schemas.Audit(
            lag_ms=audit.lag_ms,
            blocks_executed=audit.blocks_executed,
            divergence=audit.divergence,
        ),
    )
    return web.Response(text=answer.model_dump_json(), content_type="application/json")


async def list_clients(request: web.Request) -> web.Response:
    """Respond with the recent clients of an older or unknown level that the caller may see."""
    parts = request.app[PARTS]
    reader, governor_bank = parts.node.reader, parts.network.genesis.governor
    if (role := reader.record(role_key(GOVERNOR))) is not None:
        holder = reader.account(ROLE.decode_own(role).holder)
        governor_bank = ParticipantId(present(holder, "the governor has no account").participant)
    clients = request.app[CLIENT_LEVELS].list_visible_clients(request[PRINCIPAL], governor_bank)
    return web.Response(text=clients.model_dump_json(), content_type="application/json")


async def hand_over(request: web.Request) -> web.Response:
    """Transfer leadership to another validator, and log the requester and the result."""
    parts, principal = request.app[PARTS], request[PRINCIPAL]
    text = request.query.get("to")
    if text is not None and not (text.isascii() and text.isdecimal() and len(text) <= 5):
        raise Refused(RejectReason.BAD_REQUEST, "The parameter `to` must be a validator id.")
    to = None if text is None else NodeId(int(text))
    if to is not None and (to not in parts.network.members or to == parts.node.status().node):
        raise Refused(RejectReason.BAD_REQUEST, f"{to} is not the id of another validator.")
    told = log.bind(operation="hand-over", principal=principal.name, to=to)
    try:
        leading = present(parts.leading, "the validator has no driver")
        done = await leading.hand_over(to)
    except Refused as refused:
        told.warning("operation", outcome=refused.reason.code)
        raise
    now = parts.node.status()
    told.warning("operation", outcome="done" if done else "nobody took over", leader=now.leader)
    answer = schemas.HandOverResponse(handed_over=done, leader=now.leader, view=now.view)
    return web.Response(text=answer.model_dump_json(), content_type="application/json")


async def ready(request: web.Request) -> web.Response:
    """Respond with this validator's signed statement that it is ready for a protocol level.

    Without the `operate` scope, only the governor may request it, because nobody else can use it.
    """
    parts, principal = request.app[PARTS], request[PRINCIPAL]
    banks = (None, parts.network.genesis.governor)  # None: the token is valid for any bank
    is_governor = principal.participant in banks and not principal.accounts
    if Scope.OPERATE not in principal.scopes and not is_governor:
        raise Refused(
            RejectReason.FORBIDDEN,
            "This request requires the scope operate, or the governor's token.",
        )
    text = request.query.get("level", "")
    if not (text.isascii() and text.isdecimal() and len(text) <= 5):
        raise Refused(
            RejectReason.BAD_REQUEST,
            "The parameter `level` must be the number of the network's next protocol level.",
        )
    number = int(text)
    if number not in LEVELS:
        sentence = (
            f"This node's version, {parts.version}, supports protocol levels up to {NEWEST}. "
            "Install a newer version."
        )
        raise Refused(RejectReason.WRONG_LEVEL, sentence)
    said = await present(parts.leading, "the validator has no driver").ready_for(number)
    log.warning(
        "operation", operation="ready", principal=principal.name, to=number, outcome="signed"
    )
    answer = schemas.ReadyForLevelResponse(
        member=said.member,
        level=number,
        meaning=level_digest(LEVELS[number]).hex(),
        until_ms=said.until_ms,
        signature=said.signature.hex(),
    )
    return web.Response(text=answer.model_dump_json(), content_type="application/json")


async def genesis(request: web.Request) -> web.Response:
    """Respond with the genesis file as `tallystick network init` wrote it."""
    body = genesis_to_json(request.app[PARTS].network.genesis)
    return web.Response(body=body, content_type="application/json")


async def healthz(request: web.Request) -> web.Response:
    """Respond with 200 unless the node has halted."""
    halted = request.app[PARTS].node.status().halted
    if halted is not None:
        raise Refused(RejectReason.NOT_READY, f"The node has halted: {halted}")
    return web.json_response({"status": "ok"})


async def readyz(request: web.Request) -> web.Response:
    """Respond with 200 if the node is ready, or 503 with the reasons if it is not."""
    missing = missing_for_ready(request.app[PARTS])
    answer = {"ready": not missing, "missing": list(missing)}
    return web.json_response(answer, status=503 if missing else 200)


async def metrics(request: web.Request) -> web.Response:
    """Respond with the node's Prometheus metrics."""
    return metrics_response(request, request.app[PARTS].registry)


async def openapi(request: web.Request) -> web.Response:
    """Respond with the API's OpenAPI document."""
    return web.Response(body=request.app[OPENAPI], content_type="application/json")
