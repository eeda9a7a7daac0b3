"""Handlers that read receipts, transactions and blocks from the certified ledger. Blocks that are
not final are never exposed.

The access rules are in `tallystick.node.api.visibility`.
"""

import re
from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import wraps
from typing import Final, TypeVar

import msgspec
from aiohttp import web

from tallystick.network.proofs.id_statements import NONCE_BYTES, SIGNED_RESPONSE, IdQuery
from tallystick.network.proofs.json_format import receipt_to_bytes, to_document
from tallystick.network.proofs.non_inclusion import build_signed_absence_proof
from tallystick.network.proofs.pending_records import PendingRecord, PendingState
from tallystick.network.proofs.receipts import Receipt, Status, strip_findings
from tallystick.network.proofs.return_statements import RETURN_QUERY
from tallystick.network.proofs.signed_reads import build_absence_statement
from tallystick.network.wire.blocks import compute_link
from tallystick.network.wire.errors import Refused, bad_request_error
from tallystick.network.wire.ids import AccountId
from tallystick.network.wire.reason_codes import BY_NUMBER, RejectReason
from tallystick.network.wire.transactions import Attest
from tallystick.network.wire.transactions.codec import NUMBER_BY_KIND, body_id, starts_with_fields
from tallystick.node.api import schemas
from tallystick.node.api.checkpoints import parse_height
from tallystick.node.api.dependencies import DEPENDENCIES, SCHEDULER
from tallystick.node.api.duplicate_lookup import refuse_old_id
from tallystick.node.api.outcome_summary import summarize_outcome
from tallystick.node.api.ports import Ledger, LocationView
from tallystick.node.api.receipt_reads import read_receipt, read_receipt_bundle
from tallystick.node.api.route_terms import ALL_READERS, LOOKUP, NEEDED, OWN_LOOKUP, READ, READERS
from tallystick.node.api.signed_reads import (
    begin_signed_read,
    build_cosigner_response,
    is_restricted,
)
from tallystick.node.api.submission import parse_json_body, read_body
from tallystick.node.api.visibility import (
    check_account_access,
    check_existing_account_access,
    check_receipt_access,
    is_awaiting_principal,
    may_see_attestations,
    may_see_findings,
)
from tallystick.node.runtime.scheduler import end_step
from tallystick.server import bounds
from tallystick.server.auth.tokens import Principal, Scope
from tallystick.server.http.middleware import PRINCIPAL
from tallystick.server.http.parameters import parse_path_bytes, parse_query_bytes
from tallystick.server.http.route import RouteTable
from tallystick.server.http.schemas import RECEIPT_FILE

_UNTIL_MS = re.compile(r"[0-9]{1,16}")

_ATTEST: Final = NUMBER_BY_KIND[Attest]

IDS_PER_STEP: Final = 128
"""Number of ids looked up in one turn, about a millisecond of work."""

T = TypeVar("T")

_DEADLINE_PARAM: Final = {
    "valid_until_ms": (
        "The transaction's deadline, if known. A node that has pruned old blocks needs it to rule "
        "out that the transaction was in one of them."
    )
}
ROUTES: Final = RouteTable()


def with_quorum_read(
    handler: Callable[[web.Request], Awaitable[T]],
) -> Callable[[web.Request], Awaitable[T]]:
    """Add `?read=quorum` support to a handler. With that option, the handler runs only after a
    quorum confirms that this node has every final block.
    """

    @wraps(handler)
    async def wrapper(request: web.Request) -> T:
        match request.query.get("read", "local"):
            case "local":
                pass
            case "quorum":
                validator_operations = request.app[DEPENDENCIES].leading
                if validator_operations is None:
                    raise bad_request_error(
                        "An observer does not support read=quorum. Query a validator instead."
                    )
                await validator_operations.confirm_quorum_read()
            case _:
                raise bad_request_error("The parameter `read` must be `local` or `quorum`.")
        return await handler(request)

    return wrapper


@ROUTES.add(
    "receipt",
    "GET /v1/receipts/{account}/{id}",
    READERS,
    wire_format=RECEIPT_FILE,
    query={
        "digest": "Return the receipt only if it is for this transaction digest (32 bytes, hex).",
        "body_id": (
            "Return the receipt for exactly these signed bytes (32 bytes, hex). Rejected "
            "duplicates also have receipts."
        ),
        **_DEADLINE_PARAM,
        **READ,
    },
    for_payer=True,
    refusals=(*OWN_LOOKUP, RejectReason.BELOW_SNAPSHOT, RejectReason.ID_ALREADY_USED),
)
@with_quorum_read
async def get_receipt(request: web.Request) -> web.Response:
    """Get a transaction's receipt, which can be verified offline."""
    principal = request[PRINCIPAL]
    account = AccountId(parse_path_bytes(request, "account", 20))
    payment_id = parse_path_bytes(request, "id", 32)
    requested_body_id = parse_query_bytes(request, "body_id", 32)
    digest = parse_query_bytes(request, "digest", 32)
    dependencies, deadline_ms = request.app[DEPENDENCIES], _parse_deadline(request)
    reader = dependencies.node.reader
    location = await _locate_rejected_transaction(request, account, payment_id, requested_body_id)
    location = location or reader.locate(account, payment_id)
    if location is None:
        if _get_authorized_pending_record(reader, principal, account, payment_id) is not None:
            raise _pruned_payment_error()
        reader.require_history(deadline_ms)
        refuse_old_id(dependencies, account + payment_id, deadline_ms)
        raise Refused(
            RejectReason.NOT_FOUND,
            "No receipt yet: the transaction has not been ordered, or this node does not know it.",
        )
    receipt = await read_receipt(request, reader, location.height, location.index)
    # Only a client that had the signed bytes can know the body id.
    is_sender = requested_body_id == receipt.outcome.body_id
    # Authorize before revealing anything.
    check_receipt_access(reader, principal, receipt, is_sender)
    if digest is not None and location.digest != digest:
        refuse_old_id(dependencies, account + payment_id, deadline_ms)
        raise Refused(
            RejectReason.NOT_FOUND,
            "This payment id was used by a different transaction (its digest differs from the "
            "one you gave). If your transaction was rejected as a duplicate, pass its body_id "
            "(the hash of its signed bytes) to get its receipt.",
            taken_by=location.digest,
        )
    matches_id = receipt.outcome.account == account and receipt.outcome.id == payment_id
    matches_body_id = requested_body_id in (None, receipt.outcome.body_id)
    if not (matches_id and matches_body_id):
        if matches_id:
            refuse_old_id(dependencies, account + payment_id, deadline_ms or dependencies.now_ms())
        raise Refused(
            RejectReason.NOT_FOUND, "There is no receipt with that body_id for this account and id."
        )
    if not may_see_findings(reader, principal, receipt):
        receipt = strip_findings(receipt)
    # Use the canonical encoding, so that a response saved with `curl` can be verified.
    return web.Response(body=receipt_to_bytes(receipt), content_type="application/json")


async def _locate_rejected_transaction(
    request: web.Request, account: AccountId, id_: bytes, requested_body_id: bytes | None
) -> LocationView | None:
    """Find a transaction that was rejected without using its id."""
    reader = request.app[DEPENDENCIES].node.reader
    location = (
        None if requested_body_id is None else reader.locate_rejected_transaction(requested_body_id)
    )
    if location is None or not is_restricted(request):
        return location
    # An accepted batch lists other banks' body ids. Their fate must look like that of unknown ones.
    receipt = await read_receipt(request, reader, location.height, location.index)
    return location if (receipt.outcome.account, receipt.outcome.id) == (account, id_) else None


@ROUTES.add(
    "used_ids",
    "POST /v1/accounts/{account}/ids",
    READERS,
    request=schemas.IdsRequest,
    query={
        "receipts": '"yes": include the transactions and their receipts.',
        "nonce": "16 random bytes (hex): include this validator's signed statement.",
        "relay": '"yes", with `nonce`: include the statements of enough other validators.',
    },
    for_payer=True,
    refusals=(RejectReason.BAD_REQUEST, RejectReason.NOT_READY, RejectReason.FOREIGN_ACCOUNT),
    served_by_observer=False,
)
async def find_used_ids(request: web.Request) -> schemas.IdsResponse:
    """Check which payment ids an account has already used, for example before signing a list of
    payments again.
    """
    principal = request[PRINCIPAL]
    account = AccountId(parse_path_bytes(request, "account", 20))
    reader = request.app[DEPENDENCIES].node.reader
    body = await read_body(request)
    check_existing_account_access(principal, account, reader.account(account))
    ids_request = parse_json_body(body, schemas.IdsRequest)
    ids = tuple(map(bytes.fromhex, ids_request.ids))
    query = IdQuery(account, ids, parse_query_bytes(request, "nonce", NONCE_BYTES) or b"")
    response = await _look_up_id_history(request, query)
    used_ids = set(response.used)
    indexes_by_height: defaultdict[int, list[int]] = defaultdict(list)
    # Without the full history, the state may still know a pending payment.
    candidates = map(bytes.fromhex, response.used) if response.from_height == 1 else ids
    for count, payment_id in enumerate(candidates, start=1):
        location = reader.locate(account, payment_id)
        if location is not None:
            indexes_by_height[location.height].append(location.index)
        if location is not None or reader.pending(account, payment_id) is not None:
            used_ids.add(payment_id.hex())
        if count % IDS_PER_STEP == 0:
            await end_step()
    ordered_ids = [id_hex for id_hex in ids_request.ids if id_hex in used_ids]
    response = response.model_copy(update={"used": ordered_ids})
    if request.query.get("receipts") == "yes" and not READERS.isdisjoint(principal.scopes):
        response = await _attach_receipts(request, response, indexes_by_height)
    return response


async def _look_up_id_history(request: web.Request, query: IdQuery) -> schemas.IdsResponse:
    """Return this node's statement as a response, with signatures if the query has a nonce."""
    dependencies = request.app[DEPENDENCIES]
    lookup, reader = dependencies.id_lookup, dependencies.node.reader
    # Access to an account that this node does not know yet could not be checked.
    if lookup is None or reader.account(query.account) is None:
        return schemas.IdsResponse(used=[], complete=_has_full_history(reader))
    relays = request.query.get("relay") == "yes"
    statement = await lookup.build_statement(query)
    now_ms = dependencies.now_ms()
    responses = []
    if query.nonce:
        responses = await lookup.collect_statements(query, statement, now_ms, relays=relays)
    is_fresh = now_ms - statement.time_ms <= dependencies.network.genesis.parameters.max_validity_ms
    return schemas.IdsResponse(
        used=[payment_id.hex() for payment_id, _ in statement.uses],
        complete=_has_full_history(reader) or (statement.from_height == 1 and is_fresh),
        from_height=statement.from_height,
        statements=[SIGNED_RESPONSE.encode(response).hex() for response in responses],
    )


def _has_full_history(reader: Ledger) -> bool:
    try:
        reader.require_history(None)
    except Refused:
        return False
    return True


async def _attach_receipts(
    request: web.Request,
    response: schemas.IdsResponse,
    indexes_by_height: Mapping[int, Sequence[int]],
) -> schemas.IdsResponse:
    """Add the transactions that used the requested payment ids, and their receipts, to the
    response. Stops at the response size limit.

    `indexes_by_height` maps each block height to the transactions' indexes in that block.
    """
    reader = request.app[DEPENDENCIES].node.reader
    bytes_left = bounds.RECEIPTS_BYTES_PER_ANSWER_MAX
    transactions: list[str] = []
    bundles: list[str] = []
    for height, indexes in sorted(indexes_by_height.items()):
        await end_step()
        block = reader.block(height)
        if block is None or bytes_left <= 0:
            break
        # A payment that was decided in a later block than the one that ordered it has no bytes in
        # this block. Clients fetch those receipts individually.
        body_indexes = [index for index in sorted(indexes) if index < len(block.bodies)]
        if not may_see_attestations(request[PRINCIPAL]):
            body_indexes = [
                index
                for index in body_indexes
                if not starts_with_fields(block.bodies[index], _ATTEST)
            ]
        if not body_indexes:
            continue
        bodies_hex = [block.bodies[index].hex() for index in body_indexes]
        bundle = await read_receipt_bundle(request, reader, height, body_indexes)
        transactions += bodies_hex
        bundles.append(bundle.hex())
        bytes_left -= len(bundles[-1]) + sum(map(len, bodies_hex))
    return response.model_copy(update={"transactions": transactions, "bundles": bundles})


@ROUTES.add(
    "returns",
    "POST /v1/accounts/{account}/returns",
    READERS,
    request=schemas.ReturnsRequest,
    query={"relay": '"yes": include the statements of enough other validators.'},
    for_payer=True,
    refusals=(RejectReason.BAD_REQUEST, RejectReason.NOT_READY, RejectReason.FOREIGN_ACCOUNT),
    served_by_observer=False,
)
async def find_returns(request: web.Request) -> schemas.ReturnsResponse:
    """Check how much of a payment to this account its bank has returned, before refunding it."""
    account = AccountId(parse_path_bytes(request, "account", 20))
    dependencies = request.app[DEPENDENCIES]
    body = await read_body(request)
    check_account_access(request[PRINCIPAL], account, dependencies.node.reader.account(account))
    query = bytes.fromhex(parse_json_body(body, schemas.ReturnsRequest).query)
    if RETURN_QUERY.decode(query).leg.creditor != account:
        raise bad_request_error("The query must concern a payment to this account.")
    lookup, relays = dependencies.return_lookup, request.query.get("relay") == "yes"
    responses = await lookup.collect_statements(query, relays) if lookup else []
    return schemas.ReturnsResponse(
        statements=[SIGNED_RESPONSE.encode(response).hex() for response in responses]
    )


@ROUTES.add(
    "absence",
    "GET /v1/absences/{account}/{id}",
    READERS,
    wire_format="Non-inclusion proofs",
    query={
        "digest": f"The transaction digest (32 bytes, hex). {NEEDED}",
        "valid_until_ms": f"The transaction's deadline, which is covered by the digest. {NEEDED}",
        **READ,
    },
    for_payer=True,
    refusals=(
        *LOOKUP,
        RejectReason.ALREADY_ORDERED,
        RejectReason.FOREIGN_ACCOUNT,
        RejectReason.BELOW_SNAPSHOT,
    ),
    is_signed_read=True,
)
@with_quorum_read
async def get_absence_proof(request: web.Request) -> web.Response:
    """Get a proof that a transaction was never included in a block and never can be. The proof is
    available once the time period (expiry window) that contains the transaction's deadline has
    closed.

    The client adds the transaction itself to complete the proof.
    """
    dependencies = request.app[DEPENDENCIES]
    principal = request[PRINCIPAL]
    account = AccountId(parse_path_bytes(request, "account", 20))
    payment_id = parse_path_bytes(request, "id", 32)
    digest = parse_query_bytes(request, "digest", 32)
    until_ms = _parse_deadline(request)
    if digest is None or until_ms is None:
        raise bad_request_error("Both digest and valid_until_ms are required.")
    signed_read = await begin_signed_read(request)
    reader = dependencies.node.reader
    if Scope.READ_ALL not in principal.scopes:
        check_account_access(principal, account, reader.account(account))
    if reader.height == 0:
        raise Refused(RejectReason.NOT_FOUND, "No block is certified yet.")
    # Sorting and hashing a full window takes half a second, so use a thread.
    proof = await request.app[SCHEDULER].prepare_and_run_in_thread(
        lambda: reader.prepare_absence_proof(account, payment_id, digest, until_ms)
    )
    if signed_read is not None:  # building the proof has checked the statement
        chain = dependencies.network.chain
        lane = dependencies.network.genesis.lane
        statement = build_absence_statement(chain, lane, account, payment_id, digest, until_ms)
        height = signed_read.cosigned_height or proof.block.header.height
        signed_statements = signed_read.sign_statements([statement], height)
        if signed_read.cosigned_height is not None:
            return build_cosigner_response(signed_statements)
        proof = build_signed_absence_proof(
            proof.block, signed_statements.epoch_step, signed_statements.signatures
        )
    return web.json_response(body=msgspec.json.encode(to_document(proof)))


@ROUTES.add(
    "transaction",
    "GET /v1/transactions/{account}/{id}",
    READERS,
    query=_DEADLINE_PARAM | READ,
    for_payer=True,
    refusals=(*OWN_LOOKUP, RejectReason.BELOW_SNAPSHOT),
)
@with_quorum_read
async def transaction(request: web.Request) -> schemas.TransactionResponse:
    """Get the state of a transaction.

    A transaction that is not ordered yet is reported as pending at this node.
    """
    dependencies = request.app[DEPENDENCIES]
    principal = request[PRINCIPAL]
    account = AccountId(parse_path_bytes(request, "account", 20))
    payment_id = parse_path_bytes(request, "id", 32)
    reader = dependencies.node.reader
    location = reader.locate(account, payment_id)
    if location is not None:
        receipt = await read_receipt(request, reader, location.height, location.index)
        check_receipt_access(reader, principal, receipt)
        return _build_ordered_response(receipt)
    pending_record = _get_authorized_pending_record(reader, principal, account, payment_id)
    if pending_record is not None:
        return _build_pending_response(account, payment_id, pending_record)
    if not dependencies.waits(account, payment_id):
        reader.require_history(_parse_deadline(request))
        raise Refused(
            RejectReason.NOT_FOUND,
            "The transaction is neither on the certified ledger nor pending at this node.",
        )
    check_account_access(principal, account, reader.account(account))
    return schemas.TransactionResponse(account=account.hex(), id=payment_id.hex(), state="received")


def _get_authorized_pending_record(
    reader: Ledger, principal: Principal, account: AccountId, id_: bytes
) -> PendingRecord | None:
    """Return the pending record of an id that has no local receipt, or None if there is none.

    Raises `Refused` unless the principal may read the account or the payment awaits the principal.
    """
    record = reader.pending(account, id_)
    if not is_awaiting_principal(reader, principal, record):
        check_existing_account_access(principal, account, reader.account(account))
    return record


def _pruned_payment_error() -> Refused:
    return Refused(
        RejectReason.BELOW_SNAPSHOT,
        "A payment has used this id, but this node no longer has the block of its latest outcome. "
        "GET /v1/accounts/{account}/pending/{id} proves the state of an instruction, and the "
        "record waiting/BANK/DIGEST that of another held payment.",
    )


def _build_pending_response(
    account: bytes, id_: bytes, record: PendingRecord
) -> schemas.TransactionResponse:
    """Describe a pending payment whose block was pruned. Its index in that block is unknown."""
    if record.state == PendingState.ENDED:
        raise _pruned_payment_error()
    status = Status.QUEUED if record.state == PendingState.QUEUED else Status.HELD
    return schemas.TransactionResponse.model_validate(
        {
            "account": account.hex(),
            "id": id_.hex(),
            "digest": record.digest.hex(),
            "body_id": body_id(record.instruction).hex(),
            "state": "waiting",
            "status": status.name.lower(),
            "reason": BY_NUMBER[record.reason].code,
            "height": record.height,
        }
    )


def _parse_deadline(request: web.Request) -> int | None:
    text = request.query.get("valid_until_ms")
    if text is None:
        return None
    if not _UNTIL_MS.fullmatch(text):
        raise bad_request_error("valid_until_ms must be a Unix time in milliseconds.")
    return int(text)


def _build_ordered_response(receipt: Receipt) -> schemas.TransactionResponse:
    outcome = receipt.outcome
    summary = summarize_outcome(receipt.outcome)
    return schemas.TransactionResponse.model_validate(
        {
            "account": outcome.account.hex(),
            "id": outcome.id.hex(),
            "digest": outcome.digest.hex(),
            "body_id": outcome.body_id.hex(),
            "state": summary.state,
            "status": summary.status,
            "reason": summary.reason,
            "height": outcome.height,
            "index": outcome.index,
            "opened": outcome.opened.hex() or None,
        }
    )


@ROUTES.add(
    "block",
    "GET /v1/blocks/{height}",
    ALL_READERS,
    query=READ,
    refusals=(*LOOKUP, RejectReason.BELOW_SNAPSHOT),
)
@with_quorum_read
async def get_block(request: web.Request) -> schemas.BlockResponse:
    """Get a certified block's header, result, quorum certificate and transaction hashes (body
    ids).
    """
    dependencies = request.app[DEPENDENCIES]
    block = dependencies.node.reader.block(parse_height("height", request.match_info["height"]))
    if block is None:
        raise Refused(RejectReason.NOT_FOUND, "This node has no certified block at this height.")
    return schemas.BlockResponse(
        height=block.header.height,
        link=compute_link(block.header, block.result).hex(),
        header=to_document(block.header),
        result=to_document(block.result),
        certificate=None if block.certificate is None else to_document(block.certificate),
        body_ids=[transaction_hash.hex() for transaction_hash in block.body_ids],
    )
