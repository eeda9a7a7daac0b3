"""Checks many idempotency keys in a few requests, for payment files with thousands of payments.

It finds the ids that may have been used and the payments that settled with them. As in `UsedIds`,
an id counts as unused only if f+1 validators say so. Other outcomes must be looked up individually.
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Final

import msgspec
from msgspec import Struct

from tallystick.network.wire.eip712 import Digester
from tallystick.network.wire.ids import BodyId
from tallystick.wallet.core.outcomes import Settled
from tallystick.wallet.core.signed_transaction import unseal
from tallystick.wallet.errors import WalletError
from tallystick.wallet.transport.endpoints import Endpoint, Endpoints, HttpAnswer, Silent
from tallystick.wallet.transport.responses import HexText, read_json
from tallystick.wallet.verification.quorum import ResponseQuorum
from tallystick.wallet.verification.response_checks import Checker

IDS_MAX: Final = 2_048
"""Maximum ids per request, which is the nodes' limit."""

ROUNDS_BEHIND_A_BALANCER: Final = 4
"""Rounds of requests to a load balancer, to collect responses from enough different nodes."""


class UsedIdsAnswer(Struct, frozen=True):
    """A node's response to a lookup of many ids. `complete` means that it has every block."""

    used: tuple[HexText, ...]
    complete: bool
    transactions: tuple[HexText, ...] = ()
    bundles: tuple[HexText, ...] = ()


async def perhaps_used(
    endpoints: Endpoints, checker: Checker, account: bytes, ids: Sequence[bytes]
) -> set[bytes]:
    """Return those of the given payment ids that the account may already have used. Every other id
    is confirmed as unused by f+1 validators that have the full history.

    If too few validators can answer, all unchecked ids are returned. That happens with older
    releases, pruned nodes, or a token without read access.
    """
    found: set[bytes] = set()
    for first in range(0, len(ids), IDS_MAX):
        some = ids[first : first + IDS_MAX]
        used = await _used(endpoints, checker, account, some)
        if used is None:
            return found | set(ids[first:])
        found |= used
    return found


async def settled_among(
    endpoints: Endpoints, checker: Checker, digester: Digester, account: bytes, ids: Sequence[bytes]
) -> dict[bytes, Settled]:
    """Return the verified settled payments among `ids`, keyed by id. The result may be incomplete,
    so look up missing ids individually.
    """
    found: dict[bytes, Settled] = {}
    left = list(ids)
    while left:
        some, left = left[:IDS_MAX], left[IDS_MAX:]
        new = await _settled(endpoints, checker, digester, account, some)
        found |= new
        if new:  # A response holds a limited number of receipts, so request the rest again.
            left += [each for each in some if each not in new]
    return found


async def _settled(
    endpoints: Endpoints, checker: Checker, digester: Digester, account: bytes, ids: Sequence[bytes]
) -> dict[bytes, Settled]:
    """Ask each node in turn for the receipts of the given payment ids. Return the verified settled
    payments from the first node that has any.
    """
    for endpoint in endpoints.ordered():
        with suppress(Silent, WalletError):
            answer = await _ask(endpoints, endpoint, account, ids, "?receipts=yes")
            said = read_json(answer, UsedIdsAnswer)
            if found := _verified(endpoint.name, checker, digester, account, said):
                return {id_: each for id_, each in found.items() if id_ in ids}
    return {}


def _verified(
    node: str, checker: Checker, digester: Digester, account: bytes, said: UsedIdsAnswer
) -> dict[bytes, Settled]:
    signed = [unseal(bytes.fromhex(raw), digester) for raw in said.transactions]
    by_body = {each.reference.body_id: each for each in signed}
    found: dict[bytes, Settled] = {}
    for raw in said.bundles:
        bundle = checker.bundle(node, bytes.fromhex(raw))
        for item in bundle.items:
            ours = by_body.get(BodyId(item.outcome.body_id))
            if ours is None or ours.reference.account != account:
                continue
            outcome = checker.bundle_item(node, bundle, item, ours)
            # Settlement proves that the transaction was authorised. A rejection needs the further
            # checks in `UsedIds`.
            if isinstance(outcome, Settled):
                found[ours.reference.id] = outcome
    return found


async def _used(
    endpoints: Endpoints, checker: Checker, account: bytes, ids: Sequence[bytes]
) -> set[bytes] | None:
    """Return the union of the ids that f+1 validators report as used, or None if too few
    respond.
    """
    voices, told, used = ResponseQuorum(checker, endpoints), set[bytes](), set[bytes]()
    for endpoint in _ways(endpoints):
        with suppress(Silent, WalletError):
            answer = await _ask(endpoints, endpoint, account, ids)
            said = read_json(answer, UsedIdsAnswer)
            if said.complete:
                told.add(answer.key)
                used |= {bytes.fromhex(each) for each in said.used}
        if voices.suffice(told):
            return used
    return None


def _ways(endpoints: Endpoints) -> Iterator[Endpoint]:
    for _ in range(ROUNDS_BEHIND_A_BALANCER if endpoints.balanced else 1):
        yield from endpoints.ordered()


async def _ask(
    endpoints: Endpoints,
    endpoint: Endpoint,
    account: bytes,
    ids: Sequence[bytes],
    query: str = "",
) -> HttpAnswer:
    path = f"/v1/accounts/{account.hex()}/ids{query}"
    body = msgspec.json.encode({"ids": [each.hex() for each in ids]})
    if not endpoints.balanced:
        return await endpoints.call(endpoint, "POST", path, body=body)
    async with endpoints.fresh_connection(endpoint) as way:
        return await endpoints.call(way, "POST", path, body=body)
