"""Adds an account's reserved funds to its proven balance.

The ledger stores them with the account's confidential controls, so a node reports them without
proof.
"""

from contextlib import suppress
from dataclasses import replace
from decimal import Decimal

from msgspec import Struct

from tallystick.network.wire.transactions import AssetCode
from tallystick.network.wire.transactions.controls import Quantity
from tallystick.wallet.core.tx_builder import Terms
from tallystick.wallet.errors import NotFound
from tallystick.wallet.reads.node_reader import Balance, Holdings, Reader
from tallystick.wallet.transport.responses import read_json


class _Reserved(Struct, frozen=True):
    asset: AssetCode
    amount_minor: Quantity


class _Answer(Struct, frozen=True):
    height: int
    reserved: tuple[_Reserved, ...]


async def with_reserved(reader: Reader, terms: Terms, balance: Balance) -> Balance:
    """Return `balance` with `reserved` filled in. An account without pending payments costs no
    request.
    """
    listed: tuple[_Reserved, ...] = ()
    if balance.pending:
        path = f"/v1/accounts/{balance.account.hex()}/limits"
        with suppress(NotFound):  # Nodes of an earlier release do not track reserved funds.
            found = await reader.newest(
                path, lambda _, answer: read_json(answer, _Answer), lambda each: each.height
            )
            listed = found.reserved
    reserved = {each.asset: Decimal(terms.text(each.amount_minor, each.asset)) for each in listed}
    zeros = {code: Decimal(terms.text(0, code)) for code in (*terms.exponents, *balance.minor)}
    return replace(balance, reserved=Holdings(reserved, zeros))
