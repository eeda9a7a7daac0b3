"""The node's route table, with each route's required scopes, parameters and response type.

A handler that is missing from this table, or a route without a handler, prevents startup. Any one
of a route's scopes is sufficient, and None makes the route public. An observer serves only routes
marked `served_by_observer`, and requires `read:all` for the protected ones.
"""

from dataclasses import replace

from tallystick.network.wire.reason_codes import RejectReason
from tallystick.node.api import schemas
from tallystick.node.api.assessment_exchange import ASSESSMENTS_ROUTE
from tallystick.node.api.bank_feed import FEED_ROUTE
from tallystick.node.api.route_terms import (
    ALL_READERS,
    ANYBODY_KNOWN,
    LOOKUP,
    NEEDED,
    OPERATORS,
    READ,
    READERS,
    SUBMITTERS,
)
from tallystick.node.api.state_routes import STATE_ROUTES
from tallystick.node.api.validator_survey import VALIDATORS_ROUTE
from tallystick.server import bounds
from tallystick.server.auth.tokens import Scope
from tallystick.server.http.client_levels import CLIENTS_ROUTE
from tallystick.server.http.metrics import METRICS_READERS
from tallystick.server.http.route import Route
from tallystick.server.http.schemas import HealthResponse

_DEADLINE_PARAM = (
    "valid_until_ms",
    (
        "The transaction's deadline, if known. A node that has pruned old blocks needs it to rule "
        "out that the transaction was in one of them."
    ),
)
_BATCHES_PARAM = (
    "batches",
    (
        '"each" (default): include `holders` and `siblings` in every accepted result. "once": '
        "list each batch once, under `batches`."
    ),
)
_AT_PARAM = (
    "at",
    (
        "The height of another validator's signed response. Return only this validator's "
        "signatures for that height, as msgpack. Ignored with `read:all`."
    ),
)
_FORM_PARAM = (
    "form",
    (
        '"document" (default): JSON for `tallystick checkpoint verify`. "note": the text that '
        "transparency log witnesses cosign."
    ),
)


_BYTES_OR_JSON = ("application/octet-stream", "application/json")
"""Binary by default, and JSON for clients that accept nothing else."""
_FILE_OR_NOTE = ("application/json", "text/plain")

_TRANSACTION_REFUSALS = tuple(
    reason
    for reason in RejectReason
    if reason.number <= RejectReason.BAD_FIELD.number
    or reason in (RejectReason.UNKNOWN_ACCOUNT, RejectReason.WRONG_KEYS)
)
"""Reason codes with which a node can refuse a transaction before ordering."""


ROUTES: tuple[Route, ...] = (
    Route(
        "submit",
        "POST",
        "/v1/transactions",
        SUBMITTERS,
        "Submit one or more signed transactions and wait until they reach the requested state.",
        schemas.TransactionsResponse,
        request=schemas.TransactionsRequest,
        query=(_BATCHES_PARAM,),
        media_types=("application/json", "application/msgpack"),
        refusals=(
            *_TRANSACTION_REFUSALS,
            RejectReason.BAD_REQUEST,
            RejectReason.FOREIGN_ACCOUNT,
            RejectReason.BELOW_SNAPSHOT,
            RejectReason.OVERLOADED,
            RejectReason.NOT_READY,
        ),
        served_by_observer=False,
        short_response=schemas.ShortTransactionsResponse,
        msgpack_request="msgpack [wait 1..3, timeout_ms, [transaction bytes, ...]]",
        msgpack_response="msgpack [[state 0..4, body id, reason number, height, index], ...], [bundle, ...]",
    ),
    ASSESSMENTS_ROUTE,
    Route(
        "receipt",
        "GET",
        "/v1/receipts/{account}/{id}",
        READERS,
        "Get a transaction's receipt, which can be verified offline.",
        None,
        query=(
            (
                "digest",
                "Return the receipt only if it is for this transaction digest (32 bytes, hex).",
            ),
            (
                "body_id",
                (
                    "Return the receipt for exactly these signed bytes (32 bytes, hex). Rejected "
                    "duplicates also have receipts."
                ),
            ),
            _DEADLINE_PARAM,
            READ,
        ),
        for_payer=True,
        refusals=(*LOOKUP, RejectReason.FOREIGN_ACCOUNT, RejectReason.BELOW_SNAPSHOT),
    ),
    Route(
        "used_ids",
        "POST",
        "/v1/accounts/{account}/ids",
        READERS,
        "Check which ids an account has already used, for example before signing a list of "
        "payments again.",
        schemas.IdsResponse,
        request=schemas.IdsRequest,
        query=(("receipts", '"yes": include the transactions and their receipts.'),),
        refusals=(RejectReason.BAD_REQUEST, RejectReason.NOT_READY, RejectReason.FOREIGN_ACCOUNT),
        served_by_observer=False,
    ),
    Route(
        "absence",
        "GET",
        "/v1/absences/{account}/{id}",
        READERS,
        "Get a proof that a transaction was never ordered and never can be. The proof is "
        "available once the time period (expiry window) that contains the transaction's deadline "
        "has closed.",
        None,
        query=(
            ("digest", f"The transaction digest (32 bytes, hex). {NEEDED}"),
            (
                "valid_until_ms",
                f"The transaction's deadline, which is covered by the digest. {NEEDED}",
            ),
            READ,
        ),
        for_payer=True,
        refusals=(
            *LOOKUP,
            RejectReason.ALREADY_ORDERED,
            RejectReason.FOREIGN_ACCOUNT,
            RejectReason.BELOW_SNAPSHOT,
        ),
    ),
    Route(
        "transaction",
        "GET",
        "/v1/transactions/{account}/{id}",
        READERS,
        "Get the state of a transaction.",
        schemas.TransactionResponse,
        query=(_DEADLINE_PARAM, READ),
        for_payer=True,
        refusals=(*LOOKUP, RejectReason.FOREIGN_ACCOUNT, RejectReason.BELOW_SNAPSHOT),
    ),
    *STATE_ROUTES,
    Route(
        "block",
        "GET",
        "/v1/blocks/{height}",
        ALL_READERS,
        "Get a certified block's header, result, quorum certificate and transaction hashes (body "
        "ids).",
        schemas.BlockResponse,
        query=(READ,),
        refusals=(*LOOKUP, RejectReason.BELOW_SNAPSHOT),
    ),
    Route(
        "blocks",
        "GET",
        "/v1/blocks",
        ALL_READERS,
        "Get a range of certified blocks with their transactions and outcomes, in storage format. "
        "The books service uses this route to follow the ledger.",
        None,
        query=(
            ("from", f"The height of the first block. {NEEDED}"),
            (
                "wait_ms",
                (
                    "How long to wait if that block does not exist yet, up to "
                    f"{bounds.BLOCK_WAIT_MS_MAX} ms. The default is 0."
                ),
            ),
        ),
        media_types=("application/octet-stream",),
        refusals=(RejectReason.BAD_REQUEST, RejectReason.BELOW_SNAPSHOT),
    ),
    FEED_ROUTE,
    Route(
        "incoming_findings",
        "GET",
        "/v1/incoming-findings",
        ALL_READERS,
        "Get the findings on incoming payments of one block and of earlier blocks, newest first, in "
        "storage format. The record `incoming-findings` names the latest such block.",
        None,
        query=(
            ("height", f"The height of a block that has findings. {NEEDED}"),
            ("after", "Return only blocks above this height. The default is 0."),
        ),
        media_types=("application/octet-stream",),
        refusals=(RejectReason.BAD_REQUEST, RejectReason.NOT_FOUND),
    ),
    Route(
        "checkpoint_latest",
        "GET",
        "/v1/checkpoints/latest",
        ANYBODY_KNOWN,
        "Get the latest checkpoint, which has a quorum's aggregate BLS signature and can be "
        "verified offline.",
        None,
        query=(_FORM_PARAM,),
        media_types=_FILE_OR_NOTE,
        refusals=(RejectReason.BAD_REQUEST, RejectReason.NOT_FOUND),
        served_by_observer=False,
    ),
    Route(
        "checkpoint",
        "GET",
        "/v1/checkpoints/{height}",
        ANYBODY_KNOWN,
        "Get the checkpoint at a given height, if one exists.",
        None,
        query=(_FORM_PARAM,),
        media_types=_FILE_OR_NOTE,
        refusals=(RejectReason.BAD_REQUEST, RejectReason.NOT_FOUND),
        served_by_observer=False,
    ),
    Route(
        "consistency",
        "GET",
        "/v1/history/consistency",
        ANYBODY_KNOWN,
        "Get a consistency proof (RFC 6962) that the history up to one certified height is a "
        "prefix of the history up to another.",
        schemas.ConsistencyResponse,
        query=(
            ("from", f"A certified height. {NEEDED}"),
            ("to", f"A certified height that is at least `from`. {NEEDED}"),
        ),
        refusals=(RejectReason.BAD_REQUEST, RejectReason.NOT_FOUND, RejectReason.BELOW_SNAPSHOT),
    ),
    Route(
        "links",
        "GET",
        "/v1/history/links",
        ANYBODY_KNOWN,
        "Get consecutive 32-byte block hashes (`links`), up to the response limit. The block "
        "hashes are the leaves of the Merkle tree over the ledger's history.",
        schemas.LinksResponse,
        query=(("from", f"A certified height. {NEEDED}"),),
        media_types=_BYTES_OR_JSON,
        refusals=(RejectReason.BAD_REQUEST, RejectReason.NOT_FOUND, RejectReason.BELOW_SNAPSHOT),
    ),
    Route(
        "epochs",
        "GET",
        "/v1/epochs",
        ANYBODY_KNOWN | {Scope.READ_ACCOUNTS},  # every client that verifies proofs needs them
        "Get up to 64 consecutive validator set changes, each certified by the validators that it "
        "replaces. A node keeps all of them, even if it prunes blocks.",
        schemas.EpochsResponse,
        query=(("from", "The epoch that the first change opens. The default is 1."),),
        refusals=(RejectReason.BAD_REQUEST,),
    ),
    Route(
        "status",
        "GET",
        "/v1/status",
        ANYBODY_KNOWN | {Scope.READ_ACCOUNTS},  # a wallet reads it when it connects
        "Get the node's status, including its height, view, peers and lag.",
        schemas.StatusResponse,
    ),
    CLIENTS_ROUTE,
    VALIDATORS_ROUTE,
    Route(
        "why_stalled",
        "GET",
        "/v1/why-stalled",
        ALL_READERS,
        "Diagnose a consensus stall: which validators the node is waiting for, since when, "
        "and what would resolve it.",
        schemas.WhyStalledResponse,
    ),
    Route(
        "hand_over",
        "POST",
        "/v1/operations/hand-over",
        OPERATORS,
        "Transfer leadership to another validator. This node must be the current leader.",
        schemas.HandOverResponse,
        query=(
            ("to", "The id of the validator that should lead. By default, the node chooses one."),
        ),
        refusals=(RejectReason.BAD_REQUEST, RejectReason.NOT_LEADER, RejectReason.NOT_READY),
        served_by_observer=False,
    ),
    Route(
        "ready",
        "POST",
        "/v1/operations/ready",
        OPERATORS | SUBMITTERS,
        "Get this validator's signed statement that it is ready for a protocol level, which "
        "the governor needs for an upgrade. With the `submit` scope, only the governor's "
        "token is accepted.",
        schemas.ReadyForLevelResponse,
        query=(("level", f"A protocol level above the network's current one. {NEEDED}"),),
        refusals=(RejectReason.BAD_REQUEST, RejectReason.WRONG_LEVEL, RejectReason.NOT_READY),
        served_by_observer=False,
    ),
    Route(
        "evidence",
        "GET",
        "/v1/evidence",
        ALL_READERS,
        "Get evidence against validators that signed conflicting consensus messages. The "
        "evidence can be verified offline.",
        schemas.EvidenceResponse,
        query=(
            (
                "from",
                (
                    "The number of documents to skip, in order of epoch, validator and position. The "
                    "default is 0."
                ),
            ),
        ),
        refusals=(RejectReason.BAD_REQUEST,),
    ),
    Route(
        "backup",
        "GET",
        "/v1/operations/backup",
        OPERATORS,
        "Stream a point-in-time backup of the certified ledger, in the framed format that "
        "`tallystick ledger backup` reads.",
        schemas.BackupResponse,
        media_types=_BYTES_OR_JSON,
        refusals=(RejectReason.OVERLOADED, RejectReason.NOT_READY),
        served_by_observer=False,
    ),
    Route("genesis", "GET", "/v1/genesis", ANYBODY_KNOWN, "Get the genesis document.", None),
    Route(
        "healthz",
        "GET",
        "/healthz",
        None,
        "Liveness check. Returns 200 unless the node has halted.",
        HealthResponse,
        refusals=(RejectReason.NOT_READY,),
    ),
    Route(
        "readyz",
        "GET",
        "/readyz",
        None,
        "Readiness check. Returns 200 if the node is caught up, is connected to a quorum and "
        "has not halted, and 503 otherwise.",
        schemas.ReadyResponse,
    ),
    Route(
        "metrics",
        "GET",
        "/metrics",
        METRICS_READERS,
        "Get Prometheus metrics. The node can be configured to serve the metrics without a token "
        "on loopback.",
        None,
        media_types=("text/plain", "application/openmetrics-text"),
    ),
    Route("openapi", "GET", "/openapi.json", None, "Get this OpenAPI document.", None),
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
    state_reads = ("absence", "account", "controls", "deal", "pending", "record")
    return tuple(
        _make_confidential(route) if route.name in state_reads else route for route in ROUTES
    )


def _make_confidential(route: Route) -> Route:
    return replace(
        route,
        query=(*route.query, _AT_PARAM),
        media_types=(*route.media_types, "application/msgpack"),
        response=schemas.ConfidentialAccountResponse if route.response else None,
        msgpack_response="msgpack [[statement, ...], epoch step or nil, [signature, ...]]",
    )
