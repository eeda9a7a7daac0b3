"""Finds the accounts at which a bank is paid, as reported by f+1 validators.

On a confidential network, only the bank itself can read the proof of its role.
"""

import asyncio
import time
from collections import defaultdict
from typing import Annotated, Literal

from msgspec import Meta, Struct

from tallystick.network.wire.ids import AccountId
from tallystick.wallet.errors import Denied, Unreachable, WalletError
from tallystick.wallet.transport.endpoints import Endpoint, Endpoints, Silent
from tallystick.wallet.transport.responses import read_json
from tallystick.wallet.verification.quorum import ResponseQuorum
from tallystick.wallet.verification.response_checks import Checker

_AccountHex = Annotated[str, Meta(pattern=r"^[0-9a-f]{40}\Z")]


class _BankResponse(Struct, frozen=True):
    settlement_account: _AccountHex
    """The root account if the role is vacant."""
    issuer_account: _AccountHex


async def fetch_settlement_account(
    endpoints: Endpoints, checker: Checker, bank: int, timeout_s: float
) -> AccountId:
    """Return a bank's settlement account, or its root account if it has assigned none.

    Raises:
        Denied: f+1 validators rejected the token.
        Unreachable: Too few validators agreed in time.
    """
    return await fetch_role_account(endpoints, checker, bank, "settlement", timeout_s)


async def fetch_role_account(
    endpoints: Endpoints,
    checker: Checker,
    bank: int,
    role: Literal["settlement", "issuer"],
    timeout_s: float,
) -> AccountId:
    """Like `fetch_settlement_account`, for either role."""
    quorum = ResponseQuorum(checker, endpoints)
    deadline_s = time.monotonic() + timeout_s
    nodes_by_account: defaultdict[str, set[bytes]] = defaultdict(set)
    denials: dict[bytes, Denied] = {}

    async def query_node(endpoint: Endpoint) -> None:
        try:
            async with endpoints.open_fresh_connection(endpoint) as connection:
                response = await endpoints.call(connection, "GET", f"/v1/banks/{bank}/keys")
        except Silent as no_response:
            endpoints.silent(endpoint, no_response)
            return
        try:
            holders = read_json(response, _BankResponse)
        except WalletError as error:
            if isinstance(error, Denied):
                denials[response.key] = error
            return
        account = holders.issuer_account if role == "issuer" else holders.settlement_account
        nodes_by_account[account].add(response.key)

    while True:
        queries = [asyncio.create_task(query_node(endpoint)) for endpoint in endpoints.ordered()]
        try:
            for query in asyncio.as_completed(queries):
                await query
                for account, nodes in nodes_by_account.items():
                    if quorum.is_reached(nodes):
                        return AccountId(bytes.fromhex(account))
        finally:
            for task in queries:
                task.cancel()
        if quorum.is_reached(denials.keys()):
            raise next(iter(denials.values()))
        if endpoints.closed or time.monotonic() + endpoints.patience.pause_s_max >= deadline_s:
            name = checker.banks.name_of(bank)
            raise Unreachable(f"too few validators confirmed the {role} account of {name}")
        await asyncio.sleep(endpoints.patience.pause_s_max)
