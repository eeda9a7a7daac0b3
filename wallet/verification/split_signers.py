"""Verifies that the key which signed a split belongs to the request's payee.

The payee credential names only the payee's account. Without this check, a fraudster could sign a
split of their own and present it under a genuine credential. An account proof would reveal the
payee's balance, so the wallet relies on f+1 validators instead.
"""

import asyncio
import time

from msgspec import Struct

from tallystick.network.wire.reason_codes import RejectReason
from tallystick.wallet.core.payment_request import PaymentRequest2
from tallystick.wallet.errors import Denied, NotSent, Unreachable, WalletError
from tallystick.wallet.transport.endpoints import Endpoint, Endpoints, Silent
from tallystick.wallet.transport.responses import read_json
from tallystick.wallet.verification.quorum import ResponseQuorum
from tallystick.wallet.verification.response_checks import Checker

NOT_THE_PAYEES = (
    "the split is not signed by a current key of the payee, so its shares could go to anyone. "
    "Unless you have already paid, ask the payee for a new request"
)


class _KeyResponse(Struct, frozen=True):
    is_current: bool


async def check_split_signer(
    endpoints: Endpoints, checker: Checker, request: PaymentRequest2, timeout_s: float | None
) -> None:
    """Return once f+1 validators confirm that `request.key` is a current key of the payee.

    Raises:
        NotSent: f+1 validators deny it, and too few of the others confirm it.
        Denied: f+1 validators rejected the token.
        Unreachable: Too few validators responded in time.
    """
    timeouts = endpoints.patience
    quorum = ResponseQuorum(checker, endpoints)
    deadline_s = time.monotonic() + (timeouts.unreachable_s if timeout_s is None else timeout_s)
    path = f"/v1/accounts/{request.payee.hex()}/keys/{request.key.hex()}"
    responses: dict[bytes, bool | WalletError] = {}
    pause_s = timeouts.pause_s
    while True:
        queries = [
            asyncio.create_task(_query_node(endpoints, endpoint, path))
            for endpoint in endpoints.ordered()
        ]
        try:
            for query in asyncio.as_completed(queries):
                responses |= await query
                confirming_nodes = {
                    node for node, response in responses.items() if response is True
                }
                if quorum.is_reached(confirming_nodes):
                    return
        finally:
            for task in queries:
                task.cancel()
        rejecting_nodes = {node for node, response in responses.items() if response is False}
        if quorum.is_reached(rejecting_nodes):
            raise NotSent(RejectReason.BAD_SIGNATURE, NOT_THE_PAYEES)
        denials = {
            node: response for node, response in responses.items() if isinstance(response, Denied)
        }
        if quorum.is_reached(denials.keys()):
            raise next(iter(denials.values()))
        if endpoints.closed or time.monotonic() + pause_s >= deadline_s:
            raise Unreachable(
                "Nothing was sent: too few validators confirmed the payee's key",
                hint="Repeat the call when the validators are reachable.",
            )
        await asyncio.sleep(pause_s)
        pause_s = min(2 * pause_s, timeouts.pause_s_max)


async def _query_node(
    endpoints: Endpoints, endpoint: Endpoint, path: str
) -> dict[bytes, bool | WalletError]:
    """Return one node's response under its TLS key, or nothing if it does not respond."""
    try:
        async with endpoints.open_fresh_connection(endpoint) as connection:
            response = await endpoints.call(connection, "GET", path)
    except Silent as no_response:
        endpoints.silent(endpoint, no_response)
        return {}
    try:
        return {response.key: read_json(response, _KeyResponse).is_current}
    except WalletError as error:
        return {response.key: error}
