"""Handlers that read receipts, transactions, accounts, records and blocks from the certified
ledger. Blocks that are not final are never exposed.

The access rules are in `tallystick.node.api.visibility`.
"""

import asyncio
import re
from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial, wraps
from typing import Final, TypeAlias

import msgspec
from aiohttp import web
from pydantic import BaseModel

from tallystick.contracts.aml.limit_status import StateView
from tallystick.network.proofs.governance_records import RULES_KEY
from tallystick.network.proofs.json_format import receipt_to_bytes, to_document
from tallystick.network.proofs.pending_records import PendingRecord, PendingState
from tallystick.network.proofs.receipts import Receipt, Status, without_findings
from tallystick.network.proofs.state_records import key_of, record_to_bytes
from tallystick.network.proofs.verifier import ACCOUNT_KEY
from tallystick.network.wire.blocks import link_of
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import AccountId
from tallystick.network.wire.money import decimals_of
from tallystick.network.wire.reason_codes import BY_NUMBER, RejectReason
from tallystick.network.wire.transactions import Attest
from tallystick.network.wire.transactions.codec import NUMBER_OF, begins_with, body_id
from tallystick.node.api import schemas
from tallystick.node.api.dependencies import PARTS, TURNS, ApiParts
from tallystick.node.api.outcome_summary import summarize_outcome
from tallystick.node.api.ports import AccountView, Ledger
from tallystick.node.api.schemas import plain
from tallystick.node.api.submission import body_of, read_body
from tallystick.node.api.visibility import (
    awaits_principal,
    check_account,
    check_ids,
    check_receipt,
    check_record,
    may_see_attestations,
    may_see_findings,
)
from tallystick.server import bounds
from tallystick.server.auth.tokens import Principal, Scope
from tallystick.server.http.middleware import PRINCIPAL
from tallystick.server.http.parameters import path_bytes, query_bytes

_UNTIL_MS = re.compile(r"[0-9]{1,16}")
_HEIGHT_MAX: Final = 2**63 - 1

_ATTEST: Final = NUMBER_OF[Attest]

IDS_AT_ONCE: Final = 128
"""Number of ids looked up per event loop iteration, about a millisecond of work."""


Handler: TypeAlias = Callable[[web.Request], Awaitable[web.Response]]


def confirmable(handler: Handler) -> Handler:
    """Add `?read=quorum` support to a handler. With that option, the handler runs only after a
    quorum confirms that this node has every final block.
    """

    @wraps(handler)
    async def confirmed(request: web.Request) -> web.Response:
        match request.query.get("read", "local"):
            case "local":
                pass
            case "quorum":
                leading = request.app[PARTS].leading
                if leading is None:
                    raise Refused(
                        RejectReason.BAD_REQUEST,
                        "An observer does not support read=quorum. Query a validator instead.",
                    )
                await leading.read_at_quorum()
            case _:
                raise Refused(
                    RejectReason.BAD_REQUEST, "The parameter `read` must be `local` or `quorum`."
                )
        return await handler(request)

    return confirmed


@confirmable
async def receipt(request: web.Request) -> web.Response:
    """Respond with a transaction's receipt, in the format that `tallystick receipt verify`
    accepts.
    """
    parts, principal = request.app[PARTS], request[PRINCIPAL]
    account, id_ = AccountId(path_bytes(request, "account", 20)), path_bytes(request, "id", 32)
    wanted, digest = query_bytes(request, "body_id", 32), query_bytes(request, "digest", 32)
    reader = parts.node.reader
    place = (None if wanted is None else reader.locate_body(wanted)) or reader.locate(account, id_)
    if place is None:
        if _readable_pending(reader, principal, account, id_) is not None:
            raise _pruned_payment()
        reader.check_known(_deadline(request))
        raise Refused(
            RejectReason.NOT_FOUND,
            "No receipt yet: the transaction has not been ordered, or this node does not know it.",
        )
    found = await request.app[TURNS].receipt(reader, place.height, place.index)
    # Only a client that had the signed bytes can know the body id.
    is_sender = wanted == found.outcome.body_id
    check_receipt(reader, principal, found, is_sender)  # authorize before revealing anything
    if digest is not None and place.digest != digest:
        raise Refused(
            RejectReason.NOT_FOUND,
            "This payment id was used by a different transaction (its digest differs from the "
            "one you gave). If your transaction was rejected as a duplicate, pass its body_id "
            "(the hash of its signed bytes) to get its receipt.",
            taken_by=place.digest,
        )
    if (found.outcome.account, found.outcome.id) != (account, id_) or (
        wanted not in (None, found.outcome.body_id)
    ):
        raise Refused(
            RejectReason.NOT_FOUND, "There is no receipt with that body_id for this account and id."
        )
    if not may_see_findings(reader, principal, found):
        found = without_findings(found)
    # Use the canonical encoding, so that a response saved with `curl` can be verified.
    return web.Response(body=receipt_to_bytes(found), content_type="application/json")


async def used_ids(request: web.Request) -> web.Response:
    """Look up a list of payment ids (idempotency keys), and respond with those that the account has
    already used.
    """
    parts, principal = request.app[PARTS], request[PRINCIPAL]
    account, reader = AccountId(path_bytes(request, "account", 20)), parts.node.reader
    check_ids(principal, account, reader.account(account))
    asked = body_of(await read_body(request), schemas.IdsRequest)
    used: list[str] = []
    places: defaultdict[int, list[int]] = defaultdict(list)
    for number, text in enumerate(asked.ids, start=1):
        place = reader.locate(account, bytes.fromhex(text))
        if place is not None:
            used.append(text)
            places[place.height].append(place.index)
        elif reader.pending(account, bytes.fromhex(text)) is not None:
            used.append(text)
        if not number % IDS_AT_ONCE:
            await asyncio.sleep(0)
    answer = schemas.IdsResponse(used=used, complete=_has_every_block(reader))
    if request.query.get("receipts") == "yes":
        answer = await _with_receipts(request, answer, places)
    return _model(answer)


def _has_every_block(reader: Ledger) -> bool:
    try:
        reader.check_known(None)
    except Refused:
        return False
    return True


async def _with_receipts(
    request: web.Request, answer: schemas.IdsResponse, places: Mapping[int, Sequence[int]]
) -> schemas.IdsResponse:
    """Add the transactions that used the requested payment ids, and their receipts, to the
    response. Stops at the response size limit.

    `places` maps each block height to the transactions' indexes in that block.
    """
    reader, bytes_left = request.app[PARTS].node.reader, bounds.RECEIPTS_BYTES_PER_ANSWER_MAX
    transactions: list[str] = []
    bundles: list[str] = []
    for height, indexes in sorted(places.items()):
        block = reader.block(height)
        if block is None or bytes_left <= 0:
            break
        # A payment that was decided in a later block than the one that ordered it has no bytes in
        # this block. Clients fetch those receipts individually.
        here = [index for index in sorted(indexes) if index < len(block.bodies)]
        if not may_see_attestations(request[PRINCIPAL]):
            here = [index for index in here if not begins_with(block.bodies[index], _ATTEST)]
        if not here:
            continue
        raws = [block.bodies[index].hex() for index in here]
        bundle = await request.app[TURNS].bundle(
            reader, height, here, request[PRINCIPAL].is_customer
        )
        transactions += raws
        bundles.append(bundle.hex())
        bytes_left -= len(bundles[-1]) + sum(map(len, raws))
    return answer.model_copy(update={"transactions": transactions, "bundles": bundles})


@confirmable
async def absence(request: web.Request) -> web.Response:
    """Respond with a proof that a transaction was never included in the ledger.

    The client adds the transaction itself to complete the proof.
    """
    parts, principal = request.app[PARTS], request[PRINCIPAL]
    account, id_ = AccountId(path_bytes(request, "account", 20)), path_bytes(request, "id", 32)
    digest, until_ms = query_bytes(request, "digest", 32), _deadline(request)
    if digest is None or until_ms is None:
        raise Refused(RejectReason.BAD_REQUEST, "Both digest and valid_until_ms are required.")
    reader = parts.node.reader
    if Scope.READ_ALL not in principal.scopes:
        check_account(principal, account, reader.account(account))
    if reader.height == 0:
        raise Refused(RejectReason.NOT_FOUND, "No block is certified yet.")
    async with request.app[TURNS].turn():
        finish = reader.absence(account, id_, digest, until_ms)
        # Sorting and hashing a full window takes half a second, so use a thread.
        proof = await asyncio.to_thread(finish)
    return web.json_response(body=msgspec.json.encode(to_document(proof)))


@confirmable
async def transaction(request: web.Request) -> web.Response:
    """Respond with a transaction's result and position if it has been ordered, or report that it is
    pending at this node.
    """
    parts, principal = request.app[PARTS], request[PRINCIPAL]
    account, id_ = AccountId(path_bytes(request, "account", 20)), path_bytes(request, "id", 32)
    reader = parts.node.reader
    place = reader.locate(account, id_)
    if place is not None:
        found = await request.app[TURNS].receipt(reader, place.height, place.index)
        check_receipt(reader, principal, found)
        return _model(_ordered(found))
    if (pending := _readable_pending(reader, principal, account, id_)) is not None:
        return _model(_still_pending(account, id_, pending))
    if not parts.waits(account, id_):
        reader.check_known(_deadline(request))
        raise Refused(
            RejectReason.NOT_FOUND,
            "The transaction is neither on the certified ledger nor pending at this node.",
        )
    check_account(principal, account, reader.account(account))
    waiting = schemas.TransactionResponse(account=account.hex(), id=id_.hex(), state="received")
    return _model(waiting)


def _readable_pending(
    reader: Ledger, principal: Principal, account: AccountId, id_: bytes
) -> PendingRecord | None:
    """Return the pending record of an id that has no local receipt, or None if there is none.

    Raises `Refused` unless the principal may read the account or the payment awaits the principal.
    """
    record = reader.pending(account, id_)
    if not awaits_principal(reader, principal, record):
        check_ids(principal, account, reader.account(account))
    return record


def _pruned_payment() -> Refused:
    return Refused(
        RejectReason.BELOW_SNAPSHOT,
        "A payment has used this id, but this node no longer has the block of its latest outcome. "
        "GET /v1/accounts/{account}/pending/{id} proves the state of an instruction, and the "
        "record waiting/BANK/DIGEST that of another held payment.",
    )


def _still_pending(account: bytes, id_: bytes, record: PendingRecord) -> BaseModel:
    """Describe a pending payment whose block was pruned. Its index in that block is unknown."""
    if record.state == PendingState.ENDED:
        raise _pruned_payment()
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


def _deadline(request: web.Request) -> int | None:
    """Parse the `valid_until_ms` query parameter, or return None if it is absent."""
    text = request.query.get("valid_until_ms")
    if text is None:
        return None
    if not _UNTIL_MS.fullmatch(text):
        raise Refused(
            RejectReason.BAD_REQUEST, "valid_until_ms must be a Unix time in milliseconds."
        )
    return int(text)


def _ordered(found: Receipt) -> schemas.TransactionResponse:
    outcome, said = found.outcome, summarize_outcome(found.outcome)
    return schemas.TransactionResponse.model_validate(
        {
            "account": outcome.account.hex(),
            "id": outcome.id.hex(),
            "digest": outcome.digest.hex(),
            "body_id": outcome.body_id.hex(),
            "state": said.state,
            "status": said.status,
            "reason": said.reason,
            "height": outcome.height,
            "index": outcome.index,
            "opened": outcome.opened.hex() or None,
        }
    )


@confirmable
async def account(request: web.Request) -> web.Response:
    """Respond with an account's balances and remaining AML limits, and a proof against a certified
    state root.
    """
    parts, principal = request.app[PARTS], request[PRINCIPAL]
    id_ = AccountId(path_bytes(request, "account", 20))
    reader = certified(parts)
    record = reader.account(id_)
    if record is None:
        raise Refused(RejectReason.NOT_FOUND, "There is no such account on the certified ledger.")
    check_account(principal, id_, record)
    proven = reader.proven(ACCOUNT_KEY + id_)
    header, rules = proven.block.header, reader.proven(RULES_KEY).value
    controls = StateView(header.height, header.time_ms, reader.account, reader.record).controls()
    return _model(
        schemas.AccountResponse(
            account=id_.hex(),
            participant=record.participant,
            serial=record.serial,
            tier=record.tier,
            threshold=record.threshold,
            keys=[spend_key.hex() for spend_key in record.keys],
            balances=_balances(parts, record),
            headroom=[
                schemas.Headroom.model_validate({"rule": "R04"} | plain(left))
                for left in parts.network.headroom(
                    record,
                    rules,
                    header.height,
                    header.time_ms,
                    partial(controls.deferred_minor, id_),
                )
                if left.cap_minor is not None and left.limit_minor is not None
            ],
            height=header.height,
            time_ms=header.time_ms,
            state_root=proven.block.result.state_root.hex(),
            proof=schemas.AccountProof(
                key=proven.key.hex(),
                value=None if proven.value is None else proven.value.hex(),
                blind=proven.blind.hex(),
                state=to_document(proven.state),
                block=to_document(proven.block),
            ),
        )
    )


@confirmable
async def record(request: web.Request) -> web.Response:
    """Respond with a state record and its proof, or with proof that it does not exist. The response
    body can be saved and verified offline.
    """
    parts, principal = request.app[PARTS], request[PRINCIPAL]
    key, reader = key_of(request.query.get("name", "")), certified(parts)
    check_record(reader, principal, key)
    body = record_to_bytes(reader.proven(key))
    return web.Response(body=body, content_type="application/json")


def certified(parts: ApiParts) -> Ledger:
    """Return the ledger reader. Raises `Refused(NOT_READY)` until the first block is certified,
    because proofs need one.
    """
    if parts.node.reader.height == 0:
        raise Refused(
            RejectReason.NOT_READY, "No block is certified yet, so the node cannot provide proofs."
        )
    return parts.node.reader


def _balances(parts: ApiParts, record: AccountView) -> list[schemas.Balance]:
    exponents = parts.network.exponents
    return [
        schemas.Balance(
            asset=asset, exponent=exponents.get(asset, decimals_of(asset)), amount_minor=amount
        )
        for asset, amount in record.balances
    ]


@confirmable
async def block(request: web.Request) -> web.Response:
    """Respond with the certified block at the requested height."""
    parts = request.app[PARTS]
    text = request.match_info["height"]
    if not (text.isascii() and text.isdecimal() and len(text) <= 19 and int(text) <= _HEIGHT_MAX):
        raise Refused(RejectReason.BAD_REQUEST, "height must be a decimal number below 2**63.")
    found = parts.node.reader.block(int(text))
    if found is None:
        raise Refused(RejectReason.NOT_FOUND, "This node has no certified block at this height.")
    return _model(
        schemas.BlockResponse(
            height=found.header.height,
            link=link_of(found.header, found.result).hex(),
            header=to_document(found.header),
            result=to_document(found.result),
            certificate=None if found.certificate is None else to_document(found.certificate),
            body_ids=[each.hex() for each in found.body_ids],
        )
    )


def _model(model: BaseModel) -> web.Response:
    return web.Response(text=model.model_dump_json(), content_type="application/json")
