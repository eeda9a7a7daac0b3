"""Finds out quickly which of many ids may have been used, and what has settled under them: a list has thousands of payments.

Decided here: whose word suffices for "never", as in `submission.used_ids`. Not here: what became of an id that was used.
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
from tallystick.wallet.verification.quorum import Voices
from tallystick.wallet.verification.response_checks import Checker

IDS_MAX: Final = 2_048
"""In one question; a node takes no more."""

ROUNDS_BEHIND_A_BALANCER: Final = 4
"""How often it is asked for one answer each by different nodes."""


class _Used(Struct, frozen=True):
    used: tuple[HexText, ...]
    complete: bool
    transactions: tuple[HexText, ...] = ()
    bundles: tuple[HexText, ...] = ()


async def perhaps_used(
    endpoints: Endpoints, checker: Checker, account: bytes, ids: Sequence[bytes]
) -> set[bytes]:
    """Return the ids that the account may have used. Of all others f+1 members that have every block say that they never were.

    These are all ids where too few can tell: nodes of an earlier release, nodes without old blocks, a token that may not ask.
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
    """Return by id what has settled under these ids, each with its verified receipt. Others may have been left out: ask for each alone."""
    found: dict[bytes, Settled] = {}
    left = list(ids)
    while left:
        some, left = left[:IDS_MAX], left[IDS_MAX:]
        new = await _settled(endpoints, checker, digester, account, some)
        found |= new
        if new:  # an answer has room for so many receipts: the others are asked for again
            left += [each for each in some if each not in new]
    return found


async def _settled(
    endpoints: Endpoints, checker: Checker, digester: Digester, account: bytes, ids: Sequence[bytes]
) -> dict[bytes, Settled]:
    """What the first node shows that has evidence for it."""
    for endpoint in endpoints.ordered():
        with suppress(Silent, WalletError):
            answer = await _ask(endpoints, endpoint, account, ids, "?receipts=yes")
            said = read_json(answer, _Used)
            if found := _verified(endpoint.name, checker, digester, account, said):
                return {id_: each for id_, each in found.items() if id_ in ids}
    return {}


def _verified(
    node: str, checker: Checker, digester: Digester, account: bytes, said: _Used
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
            # That it settled shows that it was authorised. Of a rejection `submission.used_ids` asks more.
            if isinstance(outcome, Settled):
                found[ours.reference.id] = outcome
    return found


async def _used(
    endpoints: Endpoints, checker: Checker, account: bytes, ids: Sequence[bytes]
) -> set[bytes] | None:
    """The union of what f+1 members call used; None if too few tell."""
    voices, told, used = Voices(checker, endpoints), set[bytes](), set[bytes]()
    for endpoint in _ways(endpoints):
        with suppress(Silent, WalletError):
            answer = await _ask(endpoints, endpoint, account, ids)
            said = read_json(answer, _Used)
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
    async with endpoints.anew(endpoint) as way:
        return await endpoints.call(way, "POST", path, body=body)
