"""Checks with the nodes whether a wallet's token may read the ledger.

The books service may withhold receipts from a token that is bound to specific accounts, and the
application must then trust it. A dishonest books service could treat any token that way to avoid
giving proofs, so the wallet asks the nodes instead.
"""

from contextlib import suppress

from tallystick.network.proofs.state_records import key_of
from tallystick.wallet.errors import Denied, NotFound, Unreachable, Untrusted
from tallystick.wallet.transport.endpoints import Endpoints, Silent
from tallystick.wallet.transport.responses import problem_of
from tallystick.wallet.verification.quorum import ResponseQuorum
from tallystick.wallet.verification.response_checks import Checker


async def reads_the_ledger(endpoints: Endpoints, checker: Checker) -> bool:
    """Return True if any node serves a proven record to this token, and False if none does and f+1
    validators refuse. Raise `Unreachable` otherwise.
    """
    refused: set[bytes] = set()
    for endpoint in endpoints.ordered():
        with suppress(Silent, Untrusted):
            async with endpoints.fresh_connection(endpoint) as way:
                answer = await endpoints.call(way, "GET", "/v1/records?name=members")
            if answer.status == 200:
                checker.record(answer.node, answer.body, key_of("members"))
                return True
            if isinstance(problem_of(answer), Denied | NotFound):
                refused.add(answer.key)
    if ResponseQuorum(checker, endpoints).suffice(refused):
        return False
    raise Unreachable(
        "The books service returned no receipt, and too few nodes responded to confirm "
        "whether this token may read receipts."
    )
