"""Adds an account's reserved funds to its proven balance.

The ledger stores them with the account's confidential controls, so a node reports them without
proof.
"""

from dataclasses import replace
from decimal import Decimal

from msgspec import Struct

from tallystick.network.wire.transactions import AssetCode
from tallystick.network.wire.transactions.controls import Quantity
from tallystick.wallet.core.tx_builder import Terms
from tallystick.wallet.reads.node_reader import Balance, Holdings, Reader
from tallystick.wallet.transport.responses import read_json


class _ReservedAmount(Struct, frozen=True):
    asset: AssetCode
    amount_minor: Quantity


class _ReservedResponse(Struct, frozen=True):
    height: int
    reserved: tuple[_ReservedAmount, ...]


async def add_reserved_funds(reader: Reader, terms: Terms, balance: Balance) -> Balance:
    """Return `balance` with `reserved` filled in. An account without pending payments costs no
    request.
    """
    reserved_amounts: tuple[_ReservedAmount, ...] = ()
    if balance.pending:
        path = f"/v1/accounts/{balance.account.hex()}/limits"
        limits = await reader.fetch_newest(
            path,
            lambda _, response: read_json(response, _ReservedResponse),
            lambda result: result.height,
        )
        reserved_amounts = limits.reserved
    reserved = {
        item.asset: Decimal(terms.text(item.amount_minor, item.asset)) for item in reserved_amounts
    }
    zeros = {code: Decimal(terms.text(0, code)) for code in (*terms.exponents, *balance.minor)}
    return replace(balance, reserved=Holdings(reserved, zeros))
