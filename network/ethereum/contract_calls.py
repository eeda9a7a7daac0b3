"""Implements `eth_call` and `eth_estimateGas` for the assets' ERC-20 contracts."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, cast

from tallystick.network.ethereum import erc20
from tallystick.network.ethereum.addresses import (
    Holder,
    resolve_address,
    resolve_payee,
    resolve_payer,
)
from tallystick.network.ethereum.erc20 import AssetRegistry, Call, Function, revert_error
from tallystick.network.ethereum.errors import invalid_params_error
from tallystick.network.ethereum.hex_encoding import parse_data, parse_quantity
from tallystick.network.ethereum.ledger_port import LedgerReader

NO_ALLOWANCES = (
    "Allowances are not supported. The account's owner must sign each payment, using `transfer`."
)
NO_COIN = (
    "This network has no native coin. Set value to 0 and call `transfer` on an asset's contract."
)


@dataclass(frozen=True, slots=True)
class Order:
    """A requested ERC-20 `transfer` whose addresses are not yet mapped to ledger accounts."""

    payer: bytes | None
    """The transaction's `from` address, if any."""
    payee: bytes
    asset: str
    amount_minor: int


def decode_contract_call(assets: AssetRegistry, transaction: object) -> tuple[str, Call] | None:
    """Decode an Ethereum transaction into an asset code and the ERC-20 function call that it makes.

    Returns None if the transaction is not addressed to an asset's contract.
    """
    if not isinstance(transaction, Mapping):
        raise invalid_params_error("The transaction must be an object with `to` and `data`.")
    if parse_quantity(transaction.get("value") or 0, "value"):
        raise revert_error(NO_COIN)
    to = transaction.get("to")
    code = None if to is None else assets.codes.get(parse_data(to, "to", 20))
    content = transaction.get("input") or transaction.get("data") or "0x"
    return None if code is None else (code, erc20.decode_call(parse_data(content, "data")))


def decode_transfer_order(assets: AssetRegistry, transaction: Mapping[str, Any]) -> Order:
    """Decode a transaction as an ERC-20 transfer, or raise `RpcError` if it is not one."""
    contract_call = decode_contract_call(assets, transaction)
    if contract_call is None:
        raise revert_error(
            "The `to` address is not an asset's contract. Only calls to asset contracts can "
            "be sent."
        )
    asset_code, call = contract_call
    if call.function in (Function.APPROVE, Function.TRANSFER_FROM):
        raise revert_error(NO_ALLOWANCES)
    if call.function is not Function.TRANSFER:
        raise revert_error(
            f"`{call.function.abi_name}` is read-only. Use eth_call instead of sending a "
            "transaction."
        )
    payer = None if transaction.get("from") is None else parse_data(transaction["from"], "from", 20)
    return Order(payer, call.addresses[0], asset_code, call.value)


def resolve_and_check_transfer(reader: LedgerReader, order: Order) -> tuple[Holder | None, Holder]:
    """Resolve a transfer's payer and payee. Raises `RpcError` if the ledger would reject it now."""
    if not order.amount_minor:
        raise revert_error("The amount must be at least one minor unit.")
    payee = resolve_payee(reader, order.payee)
    payer = None
    if order.payer is not None and any(order.payer):
        payer = reader.find_address_holder(order.payer) or resolve_payer(reader, order.payer)
    reason = reader.find_rejection_reason(payer, payee, order.asset, order.amount_minor)
    if reason is not None:
        raise revert_error(f"{reason.sentence} ({reason.code})")
    return payer, payee


def execute_call(
    reader: LedgerReader,
    assets: AssetRegistry,
    transaction: object,
    height: int,
) -> bytes:
    """Execute an `eth_call` against the ledger at block `height`, and return the ABI-encoded
    result.

    Returns empty bytes if the call is not addressed to an asset's contract.
    """
    contract_call = decode_contract_call(assets, transaction)
    if contract_call is None:
        return b""
    asset_code, call = contract_call
    match call.function:
        case Function.TOTAL_SUPPLY:
            return erc20.encode_uint(reader.supply_minor(asset_code, height))
        case Function.BALANCE_OF:
            holder = resolve_address(reader, call.addresses[0])
            balance_minor = (
                0 if holder is None else reader.balance_minor(holder, asset_code, height)
            )
            return erc20.encode_uint(balance_minor)
        case Function.ALLOWANCE:
            return erc20.encode_uint(0)
        case Function.NAME | Function.SYMBOL | Function.DECIMALS:
            return encode_metadata_result(assets, asset_code, call)
        case _:
            order = decode_transfer_order(assets, cast("Mapping[str, Any]", transaction))
            resolve_and_check_transfer(reader, order)
            return erc20.encode_uint(True)


def encode_metadata_result(assets: AssetRegistry, code: str, call: Call) -> bytes:
    """Return the ABI-encoded result of `name`, `symbol` or `decimals`, which never change."""
    if call.function is Function.DECIMALS:
        return erc20.encode_uint(assets.exponents[code])
    return erc20.encode_string(code)
