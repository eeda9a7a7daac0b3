"""The table of all routes of a node's API: who may use each, what it takes and what it answers.

A route that is served without a row here, or a row without a handler, stops the node at start (`app`). Any one of a
row's scopes suffices; None means that the route is open to everybody. An observer serves only `served_by_observer`
rows, and the guarded ones among them only to `read:all`.
"""

from dataclasses import replace

from tallystick.network.wire.reason_codes import RejectReason
from tallystick.node.api import schemas
from tallystick.server import bounds
from tallystick.server.auth.tokens import Scope
from tallystick.server.http.metrics import METRICS_READERS
from tallystick.server.http.route import Route

_SUBMITTERS = frozenset({Scope.SUBMIT})
_READERS = frozenset({Scope.READ_OWN, Scope.READ_ALL})
_ACCOUNT_READERS = _READERS | {Scope.READ_ACCOUNTS}
_ALL_READERS = frozenset({Scope.READ_ALL})
_ANYBODY_KNOWN = frozenset({Scope.SUBMIT, Scope.READ_OWN, Scope.READ_ALL, Scope.OPERATE})
"""Scopes that may read what the whole network shares, such as genesis and checkpoints."""
_OPERATORS = frozenset({Scope.OPERATE})
_LOOKUP = (
    RejectReason.BAD_REQUEST,
    RejectReason.NOT_FOUND,
    RejectReason.NOT_CONFIRMED,
    RejectReason.OVERLOADED,
    RejectReason.NOT_READY,
)
_NEEDED = "Without it the answer is 400."
_DEADLINE = (
    "valid_until_ms",
    "Its deadline, if you know it: a node whose oldest blocks have gone cannot tell without it whether it was ordered in one of them.",
)
_READ = (
    "read",
    '"quorum": answer only after a quorum confirmed that nothing final is missing here; "local" (default): at once.',
)
_BATCHES = (
    "batches",
    '"each" (default): `holders` and `siblings` stand in every accepted result; "once": each batch stands once, under `batches`.',
)
_FORM = (
    "form",
    '"document" (default): JSON that `tallystick checkpoint verify` takes; "note": the text that transparency-log witnesses cosign.',
)


_BYTES_OR_JSON = ("application/octet-stream", "application/json")
"""JSON only for clients that accept nothing else."""
_FILE_OR_NOTE = ("application/json", "text/plain")

_OF_A_TRANSACTION = tuple(
    reason
    for reason in RejectReason
    if reason.number <= RejectReason.BAD_FIELD.number
    or reason in (RejectReason.UNKNOWN_ACCOUNT, RejectReason.WRONG_KEYS)
)
"""Reasons for which a node refuses a transaction before it is ordered."""


ROUTES: tuple[Route, ...] = (
    Route(
        "submit",
        "POST",
        "/v1/transactions",
        _SUBMITTERS,
        "Submit one or many signed transactions and wait for a state.",
        schemas.TransactionsResponse,
        request=schemas.TransactionsRequest,
        query=(_BATCHES,),
        kinds=("application/json", "application/msgpack"),
        refusals=(
            *_OF_A_TRANSACTION,
            RejectReason.BAD_REQUEST,
            RejectReason.FOREIGN_ACCOUNT,
            RejectReason.BELOW_SNAPSHOT,
            RejectReason.OVERLOADED,
            RejectReason.NOT_READY,
        ),
        served_by_observer=False,
        short_response=schemas.ShortTransactionsResponse,
    ),
    Route(
        "receipt",
        "GET",
        "/v1/receipts/{account}/{id}",
        _READERS,
        "The receipt of a transaction, verifiable offline.",
        None,
        query=(
            ("digest", "32 bytes hex: answer only if the receipt is for this digest."),
            (
                "body_id",
                "32 bytes hex: the receipt of this very body (rejected repeats have one too).",
            ),
            _DEADLINE,
            _READ,
        ),
        for_payer=True,
        refusals=(*_LOOKUP, RejectReason.FOREIGN_ACCOUNT, RejectReason.BELOW_SNAPSHOT),
    ),
    Route(
        "used_ids",
        "POST",
        "/v1/accounts/{account}/ids",
        _READERS,
        "Which of many ids an account has used: ask before a list of payments is signed anew.",
        schemas.IdsResponse,
        request=schemas.IdsRequest,
        query=(("receipts", "yes: with the transactions and their receipts."),),
        refusals=(RejectReason.BAD_REQUEST, RejectReason.NOT_READY, RejectReason.FOREIGN_ACCOUNT),
        served_by_observer=False,
    ),
    Route(
        "absence",
        "GET",
        "/v1/absences/{account}/{id}",
        _READERS,
        "The proof that a transaction was never ordered and never can be, once the window of its deadline is closed.",
        None,
        query=(
            ("digest", f"32 bytes hex: the transaction's. {_NEEDED}"),
            ("valid_until_ms", f"Its deadline, which the digest covers. {_NEEDED}"),
            _READ,
        ),
        for_payer=True,
        refusals=(
            *_LOOKUP,
            RejectReason.ALREADY_ORDERED,
            RejectReason.FOREIGN_ACCOUNT,
            RejectReason.BELOW_SNAPSHOT,
        ),
    ),
    Route(
        "transaction",
        "GET",
        "/v1/transactions/{account}/{id}",
        _READERS,
        "Where a transaction stands.",
        schemas.TransactionResponse,
        query=(_DEADLINE, _READ),
        for_payer=True,
        refusals=(*_LOOKUP, RejectReason.FOREIGN_ACCOUNT, RejectReason.BELOW_SNAPSHOT),
    ),
    Route(
        "account",
        "GET",
        "/v1/accounts/{account}",
        _ACCOUNT_READERS,
        "An account's balances and headroom on the certified ledger, with proof.",
        schemas.AccountResponse,
        query=(_READ,),
        refusals=(*_LOOKUP, RejectReason.FOREIGN_ACCOUNT),
    ),
    Route(
        "address",
        "GET",
        "/v1/accounts/{account}/addresses/{address}",
        _ANYBODY_KNOWN,
        "Whether an account is found at an Ethereum address: that of a key which can spend from it alone, or of the only one that it was opened with.",
        schemas.AddressResponse,
        query=(
            (
                "opened",
                "The place of the transaction that opened the account, such as 48210-17: looked at if its key has been replaced since.",
            ),
        ),
        refusals=(RejectReason.BAD_REQUEST, RejectReason.NOT_FOUND, RejectReason.BELOW_SNAPSHOT),
    ),
    Route(
        "root_keys",
        "GET",
        "/v1/banks/{bank}/keys",
        _ANYBODY_KNOWN,
        "The keys that a bank's root account has today, and how many of them must sign: this node's word.",
        schemas.RootKeysResponse,
        refusals=(RejectReason.BAD_REQUEST, RejectReason.NOT_READY),
        served_by_observer=False,
    ),
    Route(
        "record",
        "GET",
        "/v1/records",
        _ACCOUNT_READERS,
        "One record of the certified state, or the proof that there is none: a file that `tallystick record verify` takes.",
        None,
        query=(
            (
                "name",
                f"`account/` and 40 hex digits, `asset/USD`, `rules` or `members`. {_NEEDED}",
            ),
            _READ,
        ),
        refusals=(*_LOOKUP, RejectReason.FOREIGN_ACCOUNT),
    ),
    Route(
        "block",
        "GET",
        "/v1/blocks/{height}",
        _ALL_READERS,
        "A certified block: header, result, certificate, body ids.",
        schemas.BlockResponse,
        query=(_READ,),
        refusals=(*_LOOKUP, RejectReason.BELOW_SNAPSHOT),
    ),
    Route(
        "blocks",
        "GET",
        "/v1/blocks",
        _ALL_READERS,
        "Certified blocks with their transactions and outcomes, as the ledger keeps them: what the books follow.",
        None,
        query=(
            ("from", f"The height of the first one. {_NEEDED}"),
            (
                "wait_ms",
                f"How long to wait for that block if there is none yet, at most {bounds.BLOCK_WAIT_MS_MAX}; by default not at all.",
            ),
        ),
        kinds=("application/octet-stream",),
        refusals=(RejectReason.BAD_REQUEST, RejectReason.BELOW_SNAPSHOT),
    ),
    Route(
        "checkpoint_latest",
        "GET",
        "/v1/checkpoints/latest",
        _ANYBODY_KNOWN,
        "The newest checkpoint: a quorum's one BLS signature, verifiable offline.",
        None,
        query=(_FORM,),
        kinds=_FILE_OR_NOTE,
        refusals=(RejectReason.BAD_REQUEST, RejectReason.NOT_FOUND),
        served_by_observer=False,
    ),
    Route(
        "checkpoint",
        "GET",
        "/v1/checkpoints/{height}",
        _ANYBODY_KNOWN,
        "The checkpoint at a height, if there is one.",
        None,
        query=(_FORM,),
        kinds=_FILE_OR_NOTE,
        refusals=(RejectReason.BAD_REQUEST, RejectReason.NOT_FOUND),
        served_by_observer=False,
    ),
    Route(
        "consistency",
        "GET",
        "/v1/history/consistency",
        _ANYBODY_KNOWN,
        "Proof (RFC 6962) that the history up to one certified height begins the history up to another.",
        schemas.ConsistencyResponse,
        query=(
            ("from", f"A certified height. {_NEEDED}"),
            ("to", f"A certified height, not below it. {_NEEDED}"),
        ),
        refusals=(RejectReason.BAD_REQUEST, RejectReason.NOT_FOUND, RejectReason.BELOW_SNAPSHOT),
    ),
    Route(
        "links",
        "GET",
        "/v1/history/links",
        _ANYBODY_KNOWN,
        "The links from a height on, 32 bytes each, as many as fit into one answer: the leaves of the history.",
        schemas.LinksResponse,
        query=(("from", f"A certified height. {_NEEDED}"),),
        kinds=_BYTES_OR_JSON,
        refusals=(RejectReason.BAD_REQUEST, RejectReason.NOT_FOUND, RejectReason.BELOW_SNAPSHOT),
    ),
    Route(
        "status",
        "GET",
        "/v1/status",
        _ANYBODY_KNOWN | {Scope.READ_ACCOUNTS},  # a wallet reads it when it connects
        "How this node is: height, view, peers, lag.",
        schemas.StatusResponse,
    ),
    Route(
        "why_stalled",
        "GET",
        "/v1/why-stalled",
        _ALL_READERS,
        "Why nothing becomes final: who is awaited, since when, and what would let it go on.",
        schemas.WhyStalledResponse,
    ),
    Route(
        "hand_over",
        "POST",
        "/v1/operations/hand-over",
        _OPERATORS,
        "Let another member lead; this one must lead now.",
        schemas.HandOverResponse,
        query=(("to", "A member's number; by default whoever suits best."),),
        refusals=(RejectReason.BAD_REQUEST, RejectReason.NOT_LEADER, RejectReason.NOT_READY),
        served_by_observer=False,
    ),
    Route(
        "ready",
        "POST",
        "/v1/operations/ready",
        _OPERATORS | _SUBMITTERS,
        "Have this member sign that its node knows a level, for the governor's raise. With `submit`, for the governor's token alone.",
        schemas.ReadyForLevelResponse,
        query=(("level", f"The network's next level. {_NEEDED}"),),
        refusals=(RejectReason.BAD_REQUEST, RejectReason.WRONG_LEVEL, RejectReason.NOT_READY),
        served_by_observer=False,
    ),
    Route(
        "evidence",
        "GET",
        "/v1/evidence",
        _ALL_READERS,
        "Evidence against members that signed two statements which exclude each other, verifiable offline.",
        schemas.EvidenceResponse,
        query=(("from", "How many to leave out, by epoch, member and position; by default none."),),
        refusals=(RejectReason.BAD_REQUEST,),
    ),
    Route(
        "backup",
        "GET",
        "/v1/operations/backup",
        _OPERATORS,
        "The certified ledger of one instant, as rows in framed segments: what `tallystick ledger backup` reads.",
        schemas.BackupResponse,
        kinds=_BYTES_OR_JSON,
        refusals=(RejectReason.OVERLOADED, RejectReason.NOT_READY),
        served_by_observer=False,
    ),
    Route("genesis", "GET", "/v1/genesis", _ANYBODY_KNOWN, "The genesis file.", None),
    Route(
        "healthz",
        "GET",
        "/healthz",
        None,
        "200 while the process runs and has not halted.",
        schemas.HealthResponse,
        refusals=(RejectReason.NOT_READY,),
    ),
    Route(
        "readyz",
        "GET",
        "/readyz",
        None,
        "200 when work may be sent here: caught up, a quorum of peers up, not halted; else 503.",
        schemas.ReadyResponse,
    ),
    Route(
        "metrics",
        "GET",
        "/metrics",
        METRICS_READERS,
        "Prometheus metrics. The configuration may open them on loopback.",
        None,
        kinds=("text/plain", "application/openmetrics-text"),
    ),
    Route("openapi", "GET", "/openapi.json", None, "This description.", None),
)


def observer_routes() -> tuple[Route, ...]:
    """Return the routes that an observer serves: only reading, and only for those who may read everything."""
    return tuple(
        route
        if route.scopes in (None, METRICS_READERS)
        else replace(route, scopes=_ALL_READERS, for_payer=False)
        for route in ROUTES
        if route.served_by_observer
    )
