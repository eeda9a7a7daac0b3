"""Asks the nodes whether a wallet's token reads the ledger.

Books show a token that is bound to single accounts no receipts, so its app has to take their word. Books that lie could treat any token as
such a one, to be believed without proof. So the nodes decide which kind it is.
"""

from contextlib import suppress

from tallystick.network.proofs.state_records import key_of
from tallystick.wallet.errors import Denied, NotFound, Unreachable, Untrusted
from tallystick.wallet.transport.endpoints import Endpoints, Silent
from tallystick.wallet.transport.responses import problem_of
from tallystick.wallet.verification.quorum import Voices
from tallystick.wallet.verification.response_checks import Checker


async def reads_the_ledger(endpoints: Endpoints, checker: Checker) -> bool:
    """Return True if a node proves a record to this token, False if none does and f+1 members refuse. `Unreachable` otherwise."""
    refused: set[bytes] = set()
    for endpoint in endpoints.ordered():
        with suppress(Silent, Untrusted):
            async with endpoints.anew(endpoint) as way:
                answer = await endpoints.call(way, "GET", "/v1/records?name=members")
            if answer.status == 200:
                checker.record(answer.node, answer.body, key_of("members"))
                return True
            if isinstance(problem_of(answer), Denied | NotFound):
                refused.add(answer.key)
    if Voices(checker, endpoints).suffice(refused):
        return False
    raise Unreachable(
        "The books show no receipt, and too few nodes say whether this token may see one."
    )
