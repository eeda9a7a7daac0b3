"""Implements `eth_call` and `eth_estimateGas` for the assets' ERC-20 contracts."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, cast

from tallystick.network.ethereum import erc20
from tallystick.network.ethereum.addresses import Holder, payee_at, payer_of, resolve_address
from tallystick.network.ethereum.erc20 import Assets, Call, Function, reverted
from tallystick.network.ethereum.errors import bad_params
from tallystick.network.ethereum.hex_encoding import data_from, quantity_from
from tallystick.network.ethereum.ledger_port import Reads

NO_ALLOWANCES = (
    "Allowances are not supported. The account's owner must sign each payment, using `transfer`."
)
NO_COIN = (
    "This network has no native coin. Set value to 0 and call `transfer` on an asset's contract."
)


@dataclass(frozen=True, slots=True)
class Order:
    """A requested ERC-20 `transfer` whose Ethereum addresses are not yet mapped to ledger
    accounts.
    """

    payer: bytes | None
    """The transaction's `from` address, if any."""
    payee: bytes
    asset: str
    amount_minor: int


def call_of(assets: Assets, written: object) -> tuple[str, Call] | None:
    """Decode an Ethereum transaction into an asset code and the ERC-20 function call that it makes.

    Returns None if the transaction is not addressed to an asset's contract.
    """
    if not isinstance(written, Mapping):
        raise bad_params("The transaction must be an object with `to` and `data`.")
    if quantity_from(written.get("value") or 0, "value"):
        raise reverted(NO_COIN)
    to = written.get("to")
    code = None if to is None else assets.codes.get(data_from(to, "to", 20))
    content = written.get("input") or written.get("data") or "0x"
    return None if code is None else (code, erc20.call_from(data_from(content, "data")))


def order_of(assets: Assets, written: Mapping[str, Any]) -> Order:
    """Decode an Ethereum transaction as an ERC-20 transfer, or raise `RpcError` if it is not
    one.
    """
    called = call_of(assets, written)
    if called is None:
        raise reverted(
            "The `to` address is not an asset's contract. Only calls to asset contracts can "
            "be sent."
        )
    code, call = called
    if call.function is not Function.TRANSFER:
        allowance = call.function in (Function.APPROVE, Function.TRANSFER_FROM)
        raise reverted(
            NO_ALLOWANCES
            if allowance
            else f"`{call.function.value[0]}` is read-only. Use eth_call instead of sending a "
            "transaction."
        )
    payer = None if written.get("from") is None else data_from(written["from"], "from", 20)
    return Order(payer, call.addresses[0], code, call.value)


def check_order(reads: Reads, order: Order) -> tuple[Holder | None, Holder]:
    """Resolve a transfer's payer and payee. Raises `RpcError` if the ledger would reject it now."""
    if not order.amount_minor:
        raise reverted("The amount must be at least one minor unit.")
    payee = payee_at(reads, order.payee)
    payer = None
    if order.payer is not None and any(order.payer):
        payer = reads.holder_at(order.payer) or payer_of(reads, order.payer)
    reason = reads.fault(payer, payee, order.asset, order.amount_minor)
    if reason is not None:
        raise reverted(f"{reason.sentence} ({reason.code})")
    return payer, payee


def answer_call(
    reads: Reads,
    assets: Assets,
    written: object,
    height: int,
) -> bytes:
    """Execute an `eth_call` against the ledger at block `height`, and return the ABI-encoded
    result.

    Returns empty bytes if the call is not addressed to an asset's contract.
    """
    called = call_of(assets, written)
    if called is None:
        return b""
    code, call = called
    match call.function:
        case Function.TOTAL_SUPPLY:
            return erc20.number(reads.supply_minor(code, height))
        case Function.BALANCE_OF:
            holder = resolve_address(reads, call.addresses[0])
            return erc20.number(0 if holder is None else reads.balance_minor(holder, code, height))
        case Function.ALLOWANCE:
            return erc20.number(0)
        case Function.NAME | Function.SYMBOL | Function.DECIMALS:
            return fixed_answer(assets, code, call)
        case _:
            check_order(reads, order_of(assets, cast("Mapping[str, Any]", written)))
            return erc20.number(True)


def fixed_answer(assets: Assets, code: str, call: Call) -> bytes:
    """Return the ABI-encoded result of `name`, `symbol` or `decimals`, which never change."""
    if call.function is Function.DECIMALS:
        return erc20.number(assets.exponents[code])
    return erc20.text(code)
