"""Routes and models for batches of approvals."""

from typing import Annotated, Final

from aiohttp import web
from pydantic import FailFast, Field

from tallystick.network.wire.errors import bad_field_error
from tallystick.server.http.json_body import parse_json_body
from tallystick.server.http.schemas import Hex, Model
from tallystick.services.books.api.dependencies import BOOKS, get_viewer, run_query
from tallystick.services.books.api.query_parameters import parse_int_param
from tallystick.services.books.api.route_table import QUERY, BooksRouteTable
from tallystick.services.books.api.route_terms import ACCOUNT_REFUSALS, LOOKUP_REFUSALS
from tallystick.services.books.api.serializers import serialize_as_of
from tallystick.services.books.payments.approvals import batches
from tallystick.services.books.payments.approvals.routes import (
    READERS,
    SIGNERS,
    PageOfApprovals,
    build_actions,
    decode_prepared_transaction,
    serialize_approval,
)
from tallystick.services.database.queries.approvals import get_batch, has_file_approval
from tallystick.wallet.core.approval_terms import BATCH_MAX

PAGE_SIZE: Final = 250

ApprovalId = Annotated[str, Field(pattern="^[0-9a-fA-F]{64}$")]


class BatchLine(Model):
    """One payment of a file."""

    transaction: Annotated[str, Field(pattern="^([0-9a-fA-F]{2})+$")]
    """The encoded payment in hex, with the preparer's signature only."""
    id: Annotated[str, Field(max_length=256)]
    """The payment's id as written in the file."""
    line: Annotated[int, Field(ge=0, lt=2**31)]


class NewBatch(Model):
    """A batch of payments to approve, all from one payment file and one payer account."""

    name: Annotated[str, Field(max_length=1_024)]
    lines: Annotated[list[BatchLine], FailFast()]
    again: bool = False
    """Prepare the file even if the same lines were declined."""
    new_payments: bool = False
    """Accept ids that look like reformatted versions of earlier payment ids, such as 1 for 0001."""


class LineSignature(Model):
    """A signature (r, s) on an approval's id."""

    approval: ApprovalId
    signature: Annotated[str, Field(pattern="^[0-9a-fA-F]{128}$")]


class BatchSignatures(Model):
    """An approver's compressed public key, and their signatures on the approvals they reviewed."""

    key: Annotated[str, Field(pattern="^[0-9a-fA-F]{66}$")]
    signatures: Annotated[list[LineSignature], Field(max_length=BATCH_MAX)]


class BatchDecline(Model):
    """A request to decline several approvals, with the reason for declining them."""

    approvals: Annotated[list[ApprovalId], Field(max_length=BATCH_MAX)]
    reason: str


class BatchId(Model):
    """Identifies a batch of approvals."""

    batch: Hex


class FileIds(Model):
    """The payer's account and the payment ids of a file."""

    account: Annotated[str, Field(pattern="^[0-9a-fA-F]{40}$")]
    ids: Annotated[list[ApprovalId], Field(max_length=BATCH_MAX)]


class FileMatch(Model):
    """Whether any of the ids is in a file that is listed for approval or was declined."""

    found: bool


ROUTES: Final = BooksRouteTable(refusals=LOOKUP_REFUSALS)


@ROUTES.add(
    "get_approval_batch",
    "GET /v1/approval-batches/{batch}",
    READERS,
    query={"cursor": "The value of `next` in the previous page."},
    logs_access=True,
)
async def get_approval_batch(request: web.Request) -> PageOfApprovals:
    """List the approvals of a batch, in the same order as in the payment file."""
    offset = min(parse_int_param(request[QUERY].get("cursor", "0"), "cursor"), BATCH_MAX)
    arguments = get_viewer(request), request.match_info["batch"], request.app[BOOKS].now_ms()
    views = await run_query(request, get_batch, *arguments, offset, PAGE_SIZE + 1)
    return PageOfApprovals(
        approvals=[serialize_approval(view) for view in views[:PAGE_SIZE]],
        next=str(offset + PAGE_SIZE) if len(views) > PAGE_SIZE else None,
        as_of=serialize_as_of(views[0].as_of),
    )


@ROUTES.add("find_file_approval", "POST /v1/file-approvals/find", READERS, request=FileIds)
async def find_file_approval(request: web.Request) -> FileMatch:
    """Check whether a payment file is with its approvers, before paying it with one key."""
    body = await parse_json_body(request, FileIds)
    account, ids = bytes.fromhex(body.account), list(map(bytes.fromhex, body.ids))
    arguments = get_viewer(request), account, ids, request.app[BOOKS].now_ms()
    return FileMatch(found=await run_query(request, has_file_approval, *arguments))


@ROUTES.add(
    "prepare_approval_batch",
    "POST /v1/approval-batches",
    SIGNERS,
    request=NewBatch,
    refusals=ACCOUNT_REFUSALS,
)
async def prepare_approval_batch(request: web.Request) -> BatchId:
    """Prepare all payments in a file for approval as one batch. The request is idempotent. The
    token must also have the `read:own` or `read:accounts` scope.
    """
    body = await parse_json_body(request, NewBatch)
    lines = [
        batches.build_line(decode_prepared_transaction(line.transaction), line.line, line.id)
        for line in body.lines
    ]
    witnesses = [line.transaction.witnesses[0] for line in lines]
    if len({witness.key for witness in witnesses}) != 1:
        raise bad_field_error("lines must be payments that one key has signed")
    options = batches.FileOptions(body.name, body.again, body.new_payments)
    signatures = [witness.signature for witness in witnesses]
    batch = await batches.prepare_file(
        build_actions(request), lines, options, witnesses[0].key, signatures
    )
    return BatchId(batch=batch.hex())


@ROUTES.add(
    "sign_approval_batch",
    "POST /v1/approval-batches/{batch}/signatures",
    SIGNERS,
    request=BatchSignatures,
)
async def sign_approval_batch(request: web.Request) -> BatchId:
    """Sign several approvals atomically. If the batch is a payment file, include a signature for
    every payment that awaits approval. After signing, fetch the batch and submit the signed
    transactions.
    """
    body = await parse_json_body(request, BatchSignatures)
    signatures = {
        bytes.fromhex(line.approval): bytes.fromhex(line.signature) for line in body.signatures
    }
    batch = await batches.approve_batch(
        build_actions(request), request.match_info["batch"], bytes.fromhex(body.key), signatures
    )
    return BatchId(batch=batch.hex())


@ROUTES.add(
    "decline_approval_batch",
    "POST /v1/approval-batches/{batch}/decline",
    SIGNERS,
    request=BatchDecline,
)
async def decline_approval_batch(request: web.Request) -> BatchId:
    """Decline several approvals atomically. If the batch is a payment file, the request must
    include every payment that awaits approval."""
    body = await parse_json_body(request, BatchDecline)
    digests = [bytes.fromhex(approval) for approval in body.approvals]
    batch = await batches.decline_batch(
        build_actions(request), request.match_info["batch"], digests, body.reason
    )
    return BatchId(batch=batch.hex())
