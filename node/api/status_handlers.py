"""Handlers for status, health checks, metrics, leadership transfer, upgrade readiness, and the
genesis document.

A node is ready if it can settle transactions: it has caught up, is connected to a quorum of
validators, has not left their view and has not halted.
"""

from collections.abc import Sequence
from typing import Final

import structlog
from aiohttp import web

from tallystick.common.errors import require_present
from tallystick.contracts.protocol_levels import LEVELS, NEWEST, level_digest
from tallystick.network.proofs.governance_records import GOVERNOR, ROLE, role_key
from tallystick.network.wire.errors import Refused, bad_request_error
from tallystick.network.wire.genesis import genesis_to_json
from tallystick.network.wire.ids import NodeId, ParticipantId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.node.api import schemas
from tallystick.node.api.dependencies import DEPENDENCIES, ApiDependencies
from tallystick.node.api.diagnostics import OVERDUE_AFTER_MS, find_lag_reasons
from tallystick.node.api.ports import StatusView
from tallystick.node.api.route_terms import ANYBODY_KNOWN, NEEDED, OPERATORS, SUBMITTERS
from tallystick.node.api.signed_reads import is_restricted
from tallystick.server.auth.tokens import Scope
from tallystick.server.http.client_levels import CLIENT_LEVELS
from tallystick.server.http.metrics import METRICS_MEDIA_TYPES, METRICS_READERS, metrics_response
from tallystick.server.http.middleware import PRINCIPAL
from tallystick.server.http.readiness import build_readiness_response
from tallystick.server.http.route import RouteTable, model_response
from tallystick.server.http.schemas import HealthResponse

log = structlog.get_logger("tallystick.operations")

_HIDDEN_HALT: Final = "its operator can find the reason in the node's log"
"""Replaces the reason for a halt, which can describe a payment, in `/readyz` and on a confidential
network.
"""

ROUTES: Final = RouteTable()


def list_not_ready_reasons(dependencies: ApiDependencies) -> tuple[str, ...]:
    """Return the reasons why the node is not ready, or an empty tuple if it is."""
    status = dependencies.node.status()
    reasons: list[str] = []
    if status.halted is not None:
        reasons.append(f"halted: {_HIDDEN_HALT}")
    reasons += find_lag_reasons(status, dependencies.now_ms(), dependencies.ready_lag_ms)
    # A validator that only lags behind the quorum is in the right view, and votes when needed.
    if status.not_voting_ms >= OVERDUE_AFTER_MS and not status.is_view_active:
        reasons.append("not voting: the other validators have not joined its leader change")
    reasons += dependencies.machine()
    members = dependencies.network.members
    is_validator = dependencies.audit is None
    if is_validator and status.node not in members:
        reasons.append(
            f"node {status.node} is not a validator in epoch {status.epoch} and accepts no "
            "transactions"
        )
    if missing_count := count_missing_validators(dependencies, status):
        required_count = members.quorum if is_validator else 1
        up_count = required_count - missing_count
        reasons.append(f"{up_count} of {len(members)} members are up, {required_count} are needed")
    if dependencies.audit is not None and dependencies.audit().divergence is not None:
        reasons.append(f"divergence: {_HIDDEN_HALT}")
    return tuple(reasons)


def count_missing_validators(dependencies: ApiDependencies, status: StatusView) -> int:
    """Return how many more validators must connect for this node to operate. A validator needs a
    quorum, including itself, and an observer needs one validator.
    """
    members = dependencies.network.members
    connected = {*status.peers_up, status.node}
    required_count = members.quorum if dependencies.audit is None else 1
    return max(0, required_count - sum(1 for member in members.ids if member in connected))


@ROUTES.add("status", "GET /v1/status", ANYBODY_KNOWN | {Scope.READ_ACCOUNTS})
async def status(request: web.Request) -> schemas.StatusResponse:
    """Get the node's status, including its height, view, peers and lag.

    A customer's token is accepted because a wallet reads the status when it connects.
    """
    dependencies = request.app[DEPENDENCIES]
    node_status = dependencies.node.status()
    network = dependencies.network
    audit = None if dependencies.audit is None else dependencies.audit()
    connected_peers: Sequence[int] = node_status.peers_up
    # Operators can download the whole ledger anyway.
    is_hidden = is_restricted(request) and Scope.OPERATE not in request[PRINCIPAL].scopes
    audit_summary = None
    if audit is not None:
        audit_summary = schemas.Audit(
            lag_ms=audit.lag_ms, blocks_executed=audit.blocks_executed, divergence=audit.divergence
        )
    return schemas.StatusResponse(
        network=network.genesis.name,
        chain=network.chain,
        genesis_hash=network.hash.hex(),
        node=node_status.node,
        role="member" if audit is None else "observer",
        engine=node_status.engine,
        epoch=node_status.epoch,
        view=node_status.view,
        leader=node_status.leader,
        height=node_status.height,
        first=node_status.first,
        link=node_status.link.hex(),
        state_root=node_status.state_root.hex(),
        block_time_ms=node_status.block_time_ms,
        pool_size=0 if is_hidden else node_status.pool_size,
        in_flight=0 if is_hidden else node_status.in_flight,
        peers_up=sorted(connected_peers),
        members=[
            schemas.Member(
                id=validator.id,
                name=validator.name,
                up=None if validator.id == node_status.node else validator.id in connected_peers,
            )
            for validator in network.voters
        ],
        waiting_for=node_status.waiting_for,
        alarm=node_status.alarm,
        halted=_HIDDEN_HALT if is_hidden and node_status.halted else node_status.halted,
        ready=not list_not_ready_reasons(dependencies),
        release=dependencies.version,
        level=dependencies.node.reader.level,
        level_newest=NEWEST,
        audit=audit_summary,
    )


async def list_clients(request: web.Request) -> web.Response:
    """Respond with the recent clients of an older or unknown level that the caller may see."""
    parts = request.app[DEPENDENCIES]
    reader, governor_bank = parts.node.reader, parts.network.genesis.governor
    if (role := reader.record(role_key(GOVERNOR))) is not None:
        holder = reader.account(ROLE.decode_trusted(role).holder)
        governor_bank = ParticipantId(
            require_present(holder, "the governor has no account").participant
        )
    clients = request.app[CLIENT_LEVELS].list_visible_clients(request[PRINCIPAL], governor_bank)
    return model_response(clients)


@ROUTES.add(
    "hand_over",
    "POST /v1/operations/hand-over",
    OPERATORS,
    query={"to": "The id of the validator that should lead. By default, the node chooses one."},
    refusals=(RejectReason.BAD_REQUEST, RejectReason.NOT_LEADER, RejectReason.NOT_READY),
    served_by_observer=False,
)
async def transfer_leadership(request: web.Request) -> schemas.HandOverResponse:
    """Transfer leadership to another validator. This node must be the current leader.

    The requester and the result are logged.
    """
    dependencies = request.app[DEPENDENCIES]
    principal = request[PRINCIPAL]
    target_text = request.query.get("to")
    if target_text is not None and not (
        target_text.isascii() and target_text.isdecimal() and len(target_text) <= 5
    ):
        raise bad_request_error("The parameter `to` must be a validator id.")
    target_id = None if target_text is None else NodeId(int(target_text))
    if target_id is not None and (
        target_id not in dependencies.network.members
        or target_id == dependencies.node.status().node
    ):
        raise bad_request_error(f"{target_id} is not the id of another validator.")
    operation_log = log.bind(operation="hand-over", principal=principal.name, to=target_id)
    try:
        validator_operations = require_present(dependencies.leading, "the validator has no driver")
        transferred = await validator_operations.hand_over(target_id)
    except Refused as error:
        operation_log.warning("operation", outcome=error.reason.code)
        raise
    node_status = dependencies.node.status()
    operation_log.warning(
        "operation",
        outcome="done" if transferred else "nobody took over",
        leader=node_status.leader,
    )
    return schemas.HandOverResponse(
        handed_over=transferred, leader=node_status.leader, view=node_status.view
    )


@ROUTES.add(
    "ready",
    "POST /v1/operations/ready",
    OPERATORS | SUBMITTERS,
    query={"level": f"A protocol level above the network's current one. {NEEDED}"},
    refusals=(RejectReason.BAD_REQUEST, RejectReason.WRONG_LEVEL, RejectReason.NOT_READY),
    served_by_observer=False,
)
async def sign_level_readiness(request: web.Request) -> schemas.ReadyForLevelResponse:
    """Get this validator's signed statement that it is ready for a protocol level, which the
    network's governor needs for an upgrade. The `submit` scope is sufficient only if the token
    belongs to the network's governor.

    Without the `operate` scope, only the governor may request it, because nobody else can use it.
    """
    dependencies = request.app[DEPENDENCIES]
    principal = request[PRINCIPAL]
    # None means that the token is valid for any bank.
    governor_banks = (None, dependencies.network.genesis.governor)
    is_governor = principal.participant in governor_banks and not principal.accounts
    if Scope.OPERATE not in principal.scopes and not is_governor:
        raise Refused(
            RejectReason.FORBIDDEN,
            "This request requires the scope operate, or the governor's token.",
        )
    level_text = request.query.get("level", "")
    if not (level_text.isascii() and level_text.isdecimal() and len(level_text) <= 5):
        raise bad_request_error("The parameter `level` must be the number of a protocol level.")
    level = int(level_text)
    if level not in LEVELS:
        message = (
            f"This node's version, {dependencies.version}, supports protocol levels up to {NEWEST}. "
            "Install a newer version."
        )
        raise Refused(RejectReason.WRONG_LEVEL, message)
    validator_operations = require_present(dependencies.leading, "the validator has no driver")
    statement = await validator_operations.sign_level_readiness(level)
    log.warning(
        "operation", operation="ready", principal=principal.name, to=level, outcome="signed"
    )
    return schemas.ReadyForLevelResponse(
        member=statement.member,
        level=level,
        meaning=level_digest(LEVELS[level]).hex(),
        until_ms=statement.until_ms,
        signature=statement.signature.hex(),
    )


@ROUTES.add("genesis", "GET /v1/genesis", ANYBODY_KNOWN, wire_format="Genesis file")
async def get_genesis(request: web.Request) -> web.Response:
    """Get the genesis document."""
    body = genesis_to_json(request.app[DEPENDENCIES].network.genesis)
    return web.Response(body=body, content_type="application/json")


@ROUTES.add(
    "healthz", "GET /healthz", None, response=HealthResponse, refusals=(RejectReason.NOT_READY,)
)
async def get_liveness(request: web.Request) -> web.Response:
    """Liveness check. Returns 200 unless the node has halted."""
    parts = request.app[DEPENDENCIES]
    if (halted := parts.node.status().halted) is not None:
        reason = _HIDDEN_HALT if parts.confidential else halted
        raise Refused(RejectReason.NOT_READY, f"The node has halted: {reason}")
    return web.json_response({"status": "ok"})


@ROUTES.add("readyz", "GET /readyz", None, response=schemas.ReadyResponse)
async def get_readiness(request: web.Request) -> web.Response:
    """Readiness check. Returns 200 if the node is caught up, is connected to a quorum and has not
    halted, and 503 otherwise.
    """
    return build_readiness_response(request, list_not_ready_reasons(request.app[DEPENDENCIES]))


@ROUTES.add("metrics", "GET /metrics", METRICS_READERS, media_types=METRICS_MEDIA_TYPES)
async def get_metrics(request: web.Request) -> web.Response:
    """Get Prometheus metrics. The node can be configured to serve the metrics without a token on
    the loopback interface.
    """
    principal = request.get(PRINCIPAL)
    if principal is not None and principal.participant is not None and is_restricted(request):
        raise Refused(
            RejectReason.FORBIDDEN,
            "On a confidential network, a node's metrics require read:all, or read:metrics in a "
            "token that belongs to no bank.",
        )
    return metrics_response(request, request.app[DEPENDENCIES].registry)
