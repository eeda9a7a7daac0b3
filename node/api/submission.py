"""Handles POST /v1/transactions, which accepts JSON or, for faster bulk submission, msgpack.

This module defines both formats, applies the rate limits and builds the responses to refusals and
overload. The core validates transactions (`node.core.mempool.admission`). It is given the
principal's participant and refuses other banks' accounts with FOREIGN_ACCOUNT.
"""

import asyncio
from collections.abc import Sequence
from typing import Annotated, Final, TypeVar

import msgspec
from aiohttp import web
from msgspec import Meta, Struct
from pydantic import BaseModel, ValidationError

from tallystick.network.proofs.json_format import receipt_to_document
from tallystick.network.proofs.receipts import without_findings
from tallystick.network.wire import bounds as wire_bounds
from tallystick.network.wire.errors import Refused, invariant, present
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.codec import TRANSACTION, body_ids
from tallystick.node.api import schemas
from tallystick.node.api.cpu_throttle import CpuThrottle
from tallystick.node.api.dependencies import PARTS, TURNS, ApiParts, Network
from tallystick.node.api.duplicate_lookup import TEMPORARY_REASONS, resolve_duplicates
from tallystick.node.api.outcome_summary import summarize_outcome
from tallystick.node.api.schemas import TransactionsRequest
from tallystick.node.api.submission_log import Tally, count_results, log_many, log_one, log_refused
from tallystick.node.core.effects import Answer
from tallystick.node.core.events import Wait
from tallystick.server import bounds
from tallystick.server.auth.tokens import Principal
from tallystick.server.http.error_responses import (
    OVERLOAD,
    TooManyTransactions,
    problem,
    retry_later_message,
)
from tallystick.server.http.middleware import PRINCIPAL
from tallystick.server.http.plain_response import PlainResponse

M = TypeVar("M", bound=BaseModel)

JSON: Final = "application/json"
_JSON_TEXT: Final = f"{JSON}; charset=utf-8"
MSGPACK: Final = "application/msgpack"
STATES: Final = {"refused": 0, "received": 1, "accepted": 2, "final": 3, "pending": 4}
REQUEST_MAX: Final = "Tallystick-Transactions-Max"
"""Response header with the client's maximum transactions per request. Sent when a request exceeds
it.
"""
RESULTS_AT_ONCE: Final = 64
"""Number of JSON results built per event loop iteration, about 3 ms of work."""
_WAITS: Final = {"received": Wait.RECEIVED, "accepted": Wait.ACCEPTED, "final": Wait.FINAL}
_WAIT_NUMBERS: Final = {wait.value: wait for wait in Wait}


class BulkRequest(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """A msgpack submission request: [wait, timeout_ms, [transaction, ...]]."""

    wait: Annotated[int, Meta(ge=1, le=3)]
    timeout_ms: Annotated[int, Meta(ge=0, le=bounds.TIMEOUT_MS_MAX)]
    transactions: Annotated[
        list[bytes], Meta(min_length=1, max_length=bounds.REQUEST_TRANSACTIONS_MAX)
    ]


_decode_bulk = msgspec.msgpack.Decoder(BulkRequest).decode
_encode = msgspec.msgpack.Encoder().encode


async def submit(request: web.Request) -> web.Response:
    """Submit transactions, wait for the requested state, and respond with one result for each."""
    parts, principal = request.app[PARTS], request[PRINCIPAL]
    kind = request.content_type
    if kind not in (JSON, MSGPACK) or "Content-Encoding" in request.headers:
        return problem(
            RejectReason.BAD_REQUEST,
            f"Send {JSON} or {MSGPACK}, without Content-Encoding.",
            status=415,
        )
    bulky = kind == MSGPACK
    if bulky:
        # Refuse before reading the body, so that refusals stay cheap under overload.
        _refuse_when_full(parts)
    body = _arrived_body(request)
    if body is None:
        length = request.content_length
        # Assume the maximum size without a Content-Length. aiohttp stops reading at that limit.
        size = bounds.BODY_BYTES_MAX if length is None else min(length, bounds.BODY_BYTES_MAX)
        with parts.quotas.reading.of(principal.name, max(1, size)):
            body = await read_body(request)
    # The body stays in memory until the response is ready, which may take a minute.
    with parts.quotas.reading.of(principal.name, len(body)):
        try:
            return await (_bulk_answer if bulky else _json_answer)(request, parts, principal, body)
        except Refused as refused:
            log_refused(principal.name, refused)
            raise


async def _bulk_answer(
    request: web.Request, parts: ApiParts, principal: Principal, body: bytes
) -> web.Response:
    """Handle a msgpack submission.

    If the request exceeds the per-request limit, accept as many transactions as the rate limit
    allows. Older wallets send 500 at a time and resubmit the rest.
    """
    _refuse_when_full(parts)  # the node may have filled up while the body arrived
    bulk = _bulk(body)
    count, most = len(bulk.transactions), parts.quotas.request_max(principal.participant)
    turns, raws, wait = request.app[TURNS], bulk.transactions, _WAIT_NUMBERS[bulk.wait]
    answers, tally = await _answers(
        parts, turns, principal, raws, wait, bulk.timeout_ms, in_part=count > most
    )
    response = overload_problem(answers) or await _binary(parts, turns, principal, answers)
    log_many(principal.name, answers, tally)
    if count > most:
        response.headers[REQUEST_MAX] = str(most)
    return response


async def _json_answer(
    request: web.Request, parts: ApiParts, principal: Principal, body: bytes
) -> web.Response:
    once = _wants_batches_once(request)
    asked = body_of(body, TransactionsRequest)
    raws = [bytes.fromhex(text.removeprefix("0x")) for text in asked.transactions]
    turns, wait = request.app[TURNS], _WAITS[asked.wait]
    answers, tally = await _answers(parts, turns, principal, raws, wait, asked.timeout_ms)
    if refusal := overload_problem(answers):
        return refusal
    results: list[schemas.TransactionResult] = []
    batches: dict[bytes, schemas.Batch] = {}
    bytes_left = bounds.RECEIPTS_BYTES_PER_ANSWER_MAX
    for number, (raw, answer) in enumerate(zip(raws, answers, strict=True), start=1):
        if answer.batch and answer.batch not in batches:
            batches[answer.batch] = _batch(answer)
        told = answer if bytes_left > 0 else _without_receipt(answer)
        batch = None if once else batches.get(answer.batch)
        result = await result_of(request, raw, told, batch)
        if result.receipt is not None:
            bytes_left -= len(msgspec.json.encode(result.receipt))
        results.append(result)
        if not number % RESULTS_AT_ONCE:
            await asyncio.sleep(0)
    if len(answers) == 1:
        log_one(principal.name, results[0])
    else:
        log_many(principal.name, answers, tally)
    if len(answers) == 1 and answers[0].state == "refused":
        return _single_refusal(answers[0], results[0])
    if once:
        short = schemas.ShortTransactionsResponse(results=results, batches=list(batches.values()))
        return PlainResponse(short.model_dump_json().encode(), _JSON_TEXT)
    text = schemas.TransactionsResponse(results=results).model_dump_json()
    return PlainResponse(text.encode(), _JSON_TEXT)


def _wants_batches_once(request: web.Request) -> bool:
    match request.query.get("batches", "each"):
        case "each":
            return False
        case "once":
            return True
    raise Refused(RejectReason.BAD_REQUEST, "The parameter `batches` must be `each` or `once`.")


def _batch(answer: Answer) -> schemas.Batch:
    return schemas.Batch.model_construct(
        batch=answer.batch.hex(),
        holders=[
            schemas.Holder(node=node, signature=signed.hex()) for node, signed in answer.holders
        ],
        siblings=[body_id.hex() for body_id in answer.siblings],
    )


def _refuse_when_full(parts: ApiParts) -> None:
    """Raise `Refused(OVERLOADED)` if the node is not accepting transactions. aiohttp then discards
    the rest of the body.
    """
    if not present(parts.submitter, "the submit route has no submitter").has_room:
        raise Refused(RejectReason.OVERLOADED)


def _arrived_body(request: web.Request) -> bytes | None:
    """Return the body if all of it has arrived and it is within the size limit, or None. A small
    body arrives with the headers, and then needs no timer.
    """
    content = request.content
    is_whole = content.is_eof() and content.total_bytes <= bounds.BODY_BYTES_MAX
    return content.read_nowait() if is_whole else None


async def read_body(request: web.Request) -> bytes:
    """Read the whole request body. The client gets 408 if it does not arrive within `BODY_READ_S`,
    and 413 if it exceeds `BODY_BYTES_MAX`.
    """
    try:
        async with asyncio.timeout(bounds.BODY_READ_S):
            return await request.read()
    except TimeoutError:
        raise web.HTTPRequestTimeout from None


def body_of(body: bytes, shape: type[M]) -> M:
    """Parse a JSON request body as `shape`. Raises `Refused(BAD_REQUEST)` with the first validation
    error.
    """
    try:
        return shape.model_validate_json(body)
    except ValidationError as error:
        first = error.errors(include_url=False, include_input=False)[0]
        where = ".".join(str(step) for step in first["loc"]) or "body"
        raise Refused(RejectReason.BAD_REQUEST, f"{where}: {first['msg']}") from None


def _bulk(body: bytes) -> BulkRequest:
    try:
        return _decode_bulk(body)
    except (msgspec.DecodeError, RecursionError) as error:
        raise Refused(RejectReason.BAD_REQUEST, str(error)) from None


async def _answers(
    parts: ApiParts,
    turns: CpuThrottle,
    principal: Principal,
    raws: Sequence[bytes],
    wait: Wait,
    timeout_ms: int,
    in_part: bool = False,
) -> tuple[tuple[Answer, ...], Tally]:
    """Submit transactions, update the metrics, and return one result per transaction and their
    counts.

    With `in_part`, submit only as many as the rate limit allows. Raises `Refused` if the request
    exceeds the per-request limit, or if there was no capacity and none of the transactions is
    already known.
    """
    refusal: Refused | None = None
    try:
        answers = await _submitted(parts, principal, raws, wait, timeout_ms, in_part)
    except Refused as refused:
        if refused.reason not in TEMPORARY_REASONS:
            raise
        refusal, answers = refused, ()
    if len(answers) < len(raws):
        reason = RejectReason.QUOTA_SPENT if refusal is None else refusal.reason
        left = [Answer("refused", each, reason) for each in body_ids(raws[len(answers) :])]
        answers = (*answers, *left)
    counted = count_results(answers)
    if not TEMPORARY_REASONS.isdisjoint([reason for _, reason in counted]):
        told = await resolve_duplicates(parts, turns, principal, raws, answers)
        if refusal is not None and told == answers:
            raise refusal
        answers, counted = told, count_results(told)
    for (state, why), count in counted.items():
        parts.meters.transactions_with(state, why.code if why else "").inc(count)
    return answers, counted


async def _submitted(
    parts: ApiParts,
    principal: Principal,
    raws: Sequence[bytes],
    wait: Wait,
    timeout_ms: int,
    in_part: bool,
) -> tuple[Answer, ...]:
    """Apply the caller's rate limits, submit the transactions to the node and return their results.

    If `in_part` is True, only as many transactions as the limits allow are submitted, from the
    start of the list. Raises `Refused` if a limit is exceeded or too many submissions are waiting.
    """
    submitter = present(parts.submitter, "the submit route has no submitter")
    quotas, who, bank = parts.quotas, principal.name, principal.participant
    if in_part:
        raws = raws[: quotas.take_some(who, bank, len(raws))]
    elif len(raws) > quotas.request_max(bank):
        raise TooManyTransactions(len(raws), quotas.request_max(bank))
    else:
        quotas.take_transactions(who, bank, len(raws))
    with quotas.waiting.of(who, 1):
        answers = await submitter.submit(raws, wait, bank, timeout_ms / 1000)
    invariant(
        len(answers) == len(raws),
        "the number of results differs from the number of transactions submitted",
        sent=len(raws),
        got=len(answers),
    )
    return answers


def _without_receipt(answer: Answer) -> Answer:
    """Downgrade a result from "final" to "received", for use when its receipt does not fit in the
    response. The client can fetch the receipt with another request.
    """
    return Answer("received", answer.body_id) if answer.state == "final" else answer


def overload_problem(answers: Sequence[Answer]) -> web.Response | None:
    """Return a 429 response if every transaction was refused for lack of capacity, or None
    otherwise.
    """
    for answer in answers:
        if answer.state != "refused" or answer.reason not in OVERLOAD:
            return None
    return problem(present(answers[0].reason, "a refused transaction has no reason code"))


def _single_refusal(answer: Answer, result: schemas.TransactionResult) -> web.Response:
    reason = present(answer.reason, "a refused transaction has no reason code")
    facts = {
        "body_id": result.body_id,
        "account": result.account,
        "id": result.id,
        "digest": result.digest,
    }
    return problem(
        reason, answer.detail, facts={name: v for name, v in facts.items() if v is not None}
    )


async def result_of(
    request: web.Request, raw: bytes, answer: Answer, batch: schemas.Batch | None
) -> schemas.TransactionResult:
    """Build the JSON result for one transaction, including its receipt if it is final.

    If `batch` is given, the result lists the validators that store the transaction. AML findings,
    such as the fraud score, are removed for customers.
    """
    parts, turns = request.app[PARTS], request.app[TURNS]
    account, id_, digest = identify(parts.network, raw)
    receipt, state, status = None, answer.state, None
    reason = answer.reason.code if answer.reason else None
    detail = (
        retry_later_message(answer.reason) if answer.reason in TEMPORARY_REASONS else answer.detail
    )
    if answer.state == "final":
        found = await turns.receipt(parts.node.reader, answer.height, answer.index)
        if request[PRINCIPAL].is_customer:
            found = without_findings(found)
        receipt, said = receipt_to_document(found), summarize_outcome(found.outcome)
        state, status, reason, detail = said.state, said.status, said.reason, said.detail
    return schemas.TransactionResult.model_construct(
        body_id=answer.body_id.hex(),
        account=account,
        id=id_,
        digest=digest,
        state=state,
        status=status,
        reason=reason,
        detail=detail,
        retryable=answer.reason.retryable if answer.reason else False,
        receipt=receipt,
        holders=batch.holders if batch else [],
        batch=answer.batch.hex() or None,
        siblings=batch.siblings if batch else [],
    )


def identify(network: Network, raw: bytes) -> tuple[str | None, str | None, str | None]:
    """Return a transaction's (account, id, digest) in hex. All three are None if `raw` cannot be
    decoded, and the digest is None if it is for another chain.
    """
    if len(raw) > wire_bounds.TRANSACTION_BYTES_MAX:
        return None, None, None
    try:
        transaction = TRANSACTION.decode(raw)
    except Refused:
        return None, None, None
    ours = transaction.chain == network.chain
    digest = network.digest(transaction).hex() if ours else None
    return transaction.account.hex(), transaction.id.hex(), digest


async def _binary(
    parts: ApiParts, turns: CpuThrottle, principal: Principal, answers: Sequence[Answer]
) -> web.Response:
    """Build the msgpack response to a bulk submission: one result per transaction, followed by the
    receipts grouped by block.

    Each result is [state, body id, reason number, height, index].
    """
    reader, is_customer = parts.node.reader, principal.is_customer
    places: dict[int, set[int]] = {}
    for answer in answers:
        if answer.state == "final":
            places.setdefault(answer.height, set()).add(answer.index)
    bundles: dict[int, bytes] = {}
    bytes_left = bounds.RECEIPTS_BYTES_PER_ANSWER_MAX
    for height, indexes in sorted(places.items()):
        if bytes_left <= 0:
            break
        bundles[height] = await turns.bundle(reader, height, tuple(sorted(indexes)), is_customer)
        bytes_left -= len(bundles[height])
    rows = []
    for answer in answers:
        told = answer if answer.height in bundles else _without_receipt(answer)
        reason = told.reason.number if told.reason else 0
        rows.append((STATES[told.state], told.body_id, reason, told.height, told.index))
    return PlainResponse(_encode((rows, list(bundles.values()))), MSGPACK)
