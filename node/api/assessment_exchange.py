"""Handles POST /v1/assessments, through which a fraud service fetches payments from this node and
returns their attestations.

The token must be able to read the payments. The caller must also prove that it holds the key of an
account with a service's role. Any of a bank's applications could otherwise take its payments out of
the queue and leave them unscreened.
"""

from functools import lru_cache
from typing import Final

import msgspec
from aiohttp import web

from tallystick.common.errors import require_present
from tallystick.network.wire.errors import Refused, bad_request_error
from tallystick.network.wire.keys import verify_spend_signature
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.score_request import EXCHANGE_PATH, KEY_PROOF_SUBJECT, Exchange
from tallystick.network.wire.transactions import Attest
from tallystick.network.wire.transactions.codec import decode
from tallystick.node.api.dependencies import DEPENDENCIES, ApiDependencies
from tallystick.node.api.route_terms import READERS
from tallystick.node.api.submission import MSGPACK, read_body
from tallystick.server import bounds
from tallystick.server.auth.tokens import Principal, Scope
from tallystick.server.http.middleware import PRINCIPAL
from tallystick.server.http.route import RouteTable

BATCH_MAX: Final = 500
"""Maximum payments per exchange, which is one chunk of a wallet's bulk submission."""


_decode_exchange = msgspec.msgpack.Decoder(Exchange).decode
_verify_proof = lru_cache(maxsize=256)(verify_spend_signature)  # one proof lasts for minutes

ROUTES: Final = RouteTable()


@ROUTES.add(
    "assessments",
    f"POST {EXCHANGE_PATH}",
    READERS,
    media_types=(MSGPACK,),
    refusals=(RejectReason.BAD_REQUEST, RejectReason.NOT_READY),
    served_by_observer=False,
    is_streaming=True,
    other_responses={204: "No payment arrived during the wait, or the service is a standby."},
    msgpack_request=(
        "msgpack {key_proof, reply: {batch, attestations, processed, deferred, failed}, poll_ms, "
        "term, is_standby}"
    ),
    msgpack_response=(
        "msgpack {batch, now_ms, payments, assess, required, wait_ms, payee_credentials}"
    ),
)
async def exchange_assessments(request: web.Request) -> web.Response:
    """Submit a fraud service's signed assessments (attestations) for one batch of payments, and
    wait for the next batch. The node returns 204 if no new payment arrives during the wait.
    """
    dependencies = request.app[DEPENDENCIES]
    principal = request[PRINCIPAL]
    with dependencies.quotas.in_flight.reserve(principal.name, 1):
        body_size = min(request.content_length or bounds.BODY_BYTES_MAX, bounds.BODY_BYTES_MAX)
        with dependencies.quotas.request_bytes.reserve(principal.name, body_size):
            try:
                exchange = _decode_exchange(await read_body(request))
            except (msgspec.DecodeError, RecursionError) as error:
                raise bad_request_error(str(error)) from None
        service = _authenticate_service(dependencies, principal, exchange.key_proof)
        assessor = require_present(dependencies.assessor, "the assessments route has no assessor")
        queue = assessor.get_queue(service)
        if exchange.is_standby:
            return web.Response(status=204)
        queue.admit_instance(exchange.term)
        if (reply := exchange.reply) is not None:
            queue.complete_batch(
                reply.batch, reply.attestations, reply.processed, reply.deferred, reply.failed
            )
        queue.renew_lease()
        await queue.wait_for_payments(exchange.poll_ms / 1_000)
    if request.transport is None or request.transport.is_closing():
        return web.Response(status=204)  # The service has gone, so its payments stay queued.
    queue.admit_instance(exchange.term)
    queue.renew_lease()
    if (batch := assessor.take_batch(queue, BATCH_MAX)) is None:
        return web.Response(status=204)
    return web.Response(body=msgspec.msgpack.encode(batch), content_type=MSGPACK)


def _authenticate_service(
    dependencies: ApiDependencies, principal: Principal, key_proof: bytes
) -> bytes:
    """Return the account of the service that signed `key_proof`, or raise `Refused`."""
    proof = decode(key_proof)
    if not isinstance(proof, Attest) or proof.subject != KEY_PROOF_SUBJECT:
        raise bad_request_error("`key_proof` is not a proof of a service's key.")
    # The value is the validator's id plus one, or 0 if the proof names no validator.
    if proof.value not in (0, dependencies.node_id + 1):
        detail = "The key proof is for another validator. Check `node` in network.json."
        raise Refused(RejectReason.FORBIDDEN, detail)
    if proof.valid_until_ms < dependencies.now_ms():
        raise Refused(
            RejectReason.FORBIDDEN, "The key proof has expired. Check the service's clock."
        )
    account = dependencies.node.reader.account(proof.account)
    digest = dependencies.network.digest(proof)
    if account is None or not any(
        witness.key in account.keys and _verify_proof(witness.key, digest, witness.signature)
        for witness in proof.witnesses[:1]
    ):
        detail = f"The service's key is not a key of the account {proof.account.hex()}."
        raise Refused(RejectReason.FORBIDDEN, detail)
    rules = require_present(dependencies.assessor, "the assessments route has no assessor").rules
    reads_all = Scope.READ_ALL in principal.scopes
    if rules.is_network_service(proof.account):
        if not reads_all:
            detail = "A service of the network receives all banks' payments, and needs `read:all`."
            raise Refused(RejectReason.FORBIDDEN, detail)
    elif not (reads_all or principal.participant == account.participant):
        detail = "The token belongs to another bank than the service's account."
        raise Refused(RejectReason.FORBIDDEN, detail)
    elif not rules.is_bank_attester(proof.account):
        detail = f"The account {proof.account.hex()} does not have its bank's `attester` role."
        raise Refused(RejectReason.FORBIDDEN, detail)
    return proof.account
