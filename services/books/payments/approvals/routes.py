"""Routes, models and handlers for approvals.

A response contains signatures only once the approval has all of them. The client then submits the
transaction to the nodes and verifies the receipt itself. A gateway payment's signatures are never
returned, because only the gateway may submit it.
"""

from typing import Annotated, Final

from aiohttp import hdrs, web
from pydantic import Field

from tallystick.network.wire.errors import Refused, bad_field_error, bad_request_error
from tallystick.network.wire.transactions import Transaction
from tallystick.network.wire.transactions.codec import decode, encode
from tallystick.server.auth.tokens import Scope
from tallystick.server.http.json_body import parse_json_body
from tallystick.server.http.schemas import Hex, Model
from tallystick.services.books.api.dependencies import BOOKS, get_viewer, run_query
from tallystick.services.books.api.query_parameters import (
    parse_account_param,
    parse_digest_param,
    parse_int_param,
)
from tallystick.services.books.api.route_table import QUERY, BooksRouteTable
from tallystick.services.books.api.route_terms import (
    ACCOUNT_REFUSALS,
    LOOKUP_REFUSALS,
    SEARCH_REFUSALS,
)
from tallystick.services.books.api.schemas import AsOf
from tallystick.services.books.api.serializers import serialize_as_of
from tallystick.services.books.payments.approvals.actions import SIGNING_RULES, ApprovalActions
from tallystick.services.database.queries.approvals import (
    ApprovalState,
    ApprovalView,
    list_approvals,
)
from tallystick.services.database.store.approvals import StepAction, build_signed_transaction


class ApprovalStep(Model):
    """One entry in an approval's history."""

    action: StepAction
    user: str
    time_ms: int
    key: Hex | None
    reason: str | None


class ApprovalMessage(Model):
    """The ISO 20022 message of a gateway payment. The transaction commits to a salted hash of the
    message."""

    document: str
    salt: Hex


class Approval(Model):
    """A transaction that one person prepared for others to sign."""

    id: Hex
    """The EIP-712 digest that each approver signs."""
    state: ApprovalState
    transaction: Hex
    """The encoded transaction. Signatures are included only after all have been collected."""
    keys: list[Hex]
    threshold: int
    missing: int
    """The number of signatures that are still required."""
    history: list[ApprovalStep]
    payee_credential: str | None
    """The credential to submit with the transaction, once it has all signatures."""
    place: str | None
    """The ledger position of the outcome for this transaction id, if an outcome exists."""
    account: Hex | None = None
    payment_id: Hex | None = None
    """The transaction's id. Use it to look up the receipt."""
    reference: str | None = None
    """The text whose hash is the transaction's id."""
    message: ApprovalMessage | None = None
    batch: Hex | None = None
    """The id of the batch, which groups the payments from one file."""
    batch_size: int = 1
    """In a grouped list, the number of approvals in the batch that this entry represents."""
    file_name: str | None = None
    """The payment's source file, if any. A file's payments can only be approved as a batch."""
    line: int | None = None
    payment_request: str | None = None
    """The text of the payment request that the transaction commits to."""


class PageOfApprovals(Model):
    """Approvals, newest first."""

    approvals: list[Approval]
    next: str | None
    as_of: AsOf


class NewApproval(Model):
    """A transaction to approve."""

    transaction: Annotated[str, Field(pattern="^([0-9a-fA-F]{2})+$")]
    """The encoded transaction in hex, with the preparer's signature only."""
    payee_credential: str = ""
    """The payee credential of the payment request that the transaction pays, if any."""
    payment_request: str = ""
    """The text of that request, whose reference the approver then sees."""


class ApprovalSignature(Model):
    """An approver's compressed public key and their signature (r, s) on the approval's id."""

    key: Annotated[str, Field(pattern="^[0-9a-fA-F]{66}$")]
    signature: Annotated[str, Field(pattern="^[0-9a-fA-F]{128}$")]
    commitment: Annotated[str, Field(pattern="^([0-9a-fA-F]{64})?$")] = ""
    """Required if the approval has a message: the commitment to the message that you reviewed."""


class ApprovalDecline(Model):
    """Why an approval is declined."""

    reason: str


READERS: Final = frozenset({Scope.READ_OWN, Scope.READ_ACCOUNTS})
SIGNERS: Final = frozenset({Scope.SUBMIT})

ROUTES: Final = BooksRouteTable(refusals=LOOKUP_REFUSALS)


@ROUTES.add(
    "list_approvals",
    "GET /v1/approvals",
    READERS,
    query={
        "ended": "true to list the approvals that no longer accept signatures.",
        "grouped": "true to list only the last approval of each batch.",
        "account": "List only this account's approvals.",
        "payment_id": "List only the approvals of transactions with this id, in hex.",
        "cursor": "The value of `next` in the previous page.",
    },
    refusals=SEARCH_REFUSALS,
    logs_access=True,
)
async def get_approvals(request: web.Request) -> PageOfApprovals:
    """List the transactions that await approval."""
    query = request[QUERY]
    for name in ("ended", "grouped"):
        if query.get(name, "false") not in ("true", "false"):
            raise bad_request_error(f"{name} must be true or false")
    cursor = parse_int_param(query["cursor"], "cursor") if "cursor" in query else None
    is_open = query.get("ended") != "true"
    now_ms = request.app[BOOKS].now_ms()
    viewer, is_grouped = get_viewer(request), query.get("grouped") == "true"
    account = parse_account_param(query["account"]) if "account" in query else None
    id_ = parse_digest_param(query["payment_id"], "payment_id") if "payment_id" in query else None
    page = await run_query(
        request, list_approvals, viewer, is_open, cursor, now_ms, is_grouped, account, id_
    )
    return PageOfApprovals(
        approvals=[serialize_approval(view) for view in page.approvals],
        next=None if page.next is None else str(page.next),
        as_of=serialize_as_of(page.as_of),
    )


@ROUTES.add("get_approval", "GET /v1/approvals/{approval}", READERS, query={}, logs_access=True)
async def get_approval(request: web.Request) -> Approval:
    """Get an approval by its id, or by a prefix of at least 12 hex digits."""
    return serialize_approval(await build_actions(request).get(request.match_info["approval"]))


@ROUTES.add(
    "prepare_approval",
    "POST /v1/approvals",
    SIGNERS,
    request=NewApproval,
    refusals=ACCOUNT_REFUSALS,
)
async def prepare_approval(request: web.Request) -> Approval:
    """Prepare a transaction for approval. The request is idempotent. The token must also have the
    `read:own` or `read:accounts` scope.
    """
    body = await parse_json_body(request, NewApproval)
    transaction = decode_prepared_transaction(body.transaction)
    (witness,) = transaction.witnesses
    actions = build_actions(request)
    view = await actions.prepare(
        transaction, witness.key, witness.signature, body.payee_credential, body.payment_request
    )
    return serialize_approval(view)


@ROUTES.add(
    "sign_approval", "POST /v1/approvals/{approval}/signatures", SIGNERS, request=ApprovalSignature
)
async def sign_approval(request: web.Request) -> Approval:
    """Sign an approval. If your signature is the last one required, the response contains the
    signed transaction, which you must then submit. The token must also have the `read:own` or
    `read:accounts` scope.
    """
    body = await parse_json_body(request, ApprovalSignature)
    view = await build_actions(request).approve(
        request.match_info["approval"],
        *map(bytes.fromhex, (body.key, body.signature, body.commitment)),
    )
    return serialize_approval(view)


@ROUTES.add(
    "decline_approval", "POST /v1/approvals/{approval}/decline", SIGNERS, request=ApprovalDecline
)
async def decline_approval(request: web.Request) -> Approval:
    """Decline an approval that still lacks signatures. The token must also have the `read:own` or
    `read:accounts` scope."""
    body = await parse_json_body(request, ApprovalDecline)
    view = await build_actions(request).decline(request.match_info["approval"], body.reason)
    return serialize_approval(view)


def decode_prepared_transaction(text: str) -> Transaction:
    """Decode a transaction in hex that has its preparer's signature. Raises `Refused`."""
    try:
        transaction = decode(bytes.fromhex(text))
    except Refused as error:
        raise bad_field_error(f"transaction: {error}") from None
    if len(transaction.witnesses) != 1:
        raise bad_field_error("transaction must have exactly one signature")
    return transaction


def build_actions(request: web.Request) -> ApprovalActions:
    """Return the actions of the request's user."""
    deps = request.app[BOOKS]
    token = request.headers.get(hdrs.AUTHORIZATION, "").partition(" ")[2].strip()
    rules = request.app.get(SIGNING_RULES)
    return ApprovalActions(deps.books, rules, get_viewer(request), token, deps.now_ms())


def serialize_approval(view: ApprovalView) -> Approval:
    approval = view.stored
    transaction, message, line = approval.transaction, approval.message, approval.line
    encoded_transaction = approval.raw
    if approval.is_complete and message is None:
        encoded_transaction = encode(build_signed_transaction(approval))
    return Approval(
        id=view.id,
        state=view.state,
        transaction=encoded_transaction.hex(),
        keys=[key.hex() for key in approval.keys],
        threshold=approval.threshold,
        missing=approval.missing,
        history=[
            ApprovalStep(
                action=step.action,
                user=view.author_names[step.author],
                time_ms=step.time_ms,
                key=step.key.hex() or None,
                reason=step.reason or None,
            )
            for step in approval.steps
        ],
        payee_credential=(approval.payee_credential or None) if approval.is_complete else None,
        place=None if view.place is None else str(view.place),
        account=transaction.account.hex(),
        payment_id=transaction.id.hex(),
        reference=view.reference or None,
        message=None
        if message is None
        else ApprovalMessage(document=message.document.decode(), salt=message.salt.hex()),
        batch=None if approval.batch is None else approval.batch.hex(),
        batch_size=view.batch_size,
        file_name=None if line is None else line.file_name,
        line=None if line is None else line.number,
        payment_request=approval.request or None,
    )
