"""Checks with the nodes whether a wallet's token may read the ledger.

The books service may withhold receipts from a token that is bound to specific accounts, and the
application must then trust it. A dishonest books service could treat any token that way to avoid
giving proofs, so the wallet asks the nodes instead.
"""

from contextlib import suppress

from tallystick.network.proofs.state_records import parse_record_name
from tallystick.wallet.errors import Denied, NotFound, Unreachable, Untrusted
from tallystick.wallet.transport.endpoints import Endpoints, Silent
from tallystick.wallet.transport.responses import error_from_http_response
from tallystick.wallet.verification.quorum import ResponseQuorum
from tallystick.wallet.verification.response_checks import Checker


async def can_read_ledger(endpoints: Endpoints, checker: Checker) -> bool:
    """Return True if any node serves a proven record to this token, and False if none does and f+1
    validators refuse. Raise `Unreachable` otherwise.
    """
    refusing_keys: set[bytes] = set()
    for endpoint in endpoints.ordered():
        with suppress(Silent, Untrusted):
            async with endpoints.open_fresh_connection(endpoint) as connection:
                response = await endpoints.call(connection, "GET", "/v1/records?name=members")
            if response.status == 200:
                key = parse_record_name("members")
                await checker.run(checker.record, response.node, response.body, key)
                return True
            if isinstance(error_from_http_response(response), Denied | NotFound):
                refusing_keys.add(response.key)
    if ResponseQuorum(checker, endpoints).is_reached(refusing_keys):
        return False
    raise Unreachable(
        "The books service returned no receipt, and too few nodes responded to confirm "
        "whether this token may read receipts."
    )
