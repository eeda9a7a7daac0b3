"""Formats blocks, transactions, receipts and logs as Ethereum JSON, with all required fields.

The ledger has no gas and no bloom filters. Prices and `gasUsed` are 0, and the bloom has all bits
set so that it never excludes a log.
"""

from collections.abc import Sequence
from typing import Any, Final

from tallystick.network.ethereum.erc20 import (
    TRANSFER_TOPIC,
    AssetRegistry,
    encode_revert_data,
    encode_transfer_call,
    encode_uint,
    pad_address,
)
from tallystick.network.ethereum.hex_encoding import encode_data, encode_quantity, format_address
from tallystick.network.ethereum.ledger_port import Block, EthereumPayment
from tallystick.network.wire.reason_codes import RejectReason

Document = dict[str, Any]

GAS: Final = 21_000
"""The gas estimate for every transaction: the minimum that Ethereum libraries accept."""
GAS_LIMIT: Final = 30_000_000
ZERO_ADDRESS: Final = bytes(20)
_BLOOM: Final = encode_data(b"\xff" * 256)
_ZERO: Final = encode_quantity(0)
_ZERO_HASH: Final = encode_data(bytes(32))
_NO_UNCLES: Final = "0x1dcc4de8dec75d7aab85b567b6ccd41ad312451b948a7413f0a142fd40d49347"
"""The Keccak-256 of an empty list, as in every Ethereum block without uncles."""
_EMPTY_TRIE_ROOT: Final = "0x56e81f171bcc55a6ff8345e692c0f86e5b48e01b996cadc001622fb5e363b421"
"""The root of an empty Ethereum trie.

Clients use it to detect empty blocks, and go-ethereum requires it exactly when a block has no
transactions.
"""
_REVERT_REASONS: Final = {
    reason.number: {"revertReason": encode_revert_data(f"{reason.sentence} ({reason.code})")}
    for reason in (RejectReason.DECLINED, RejectReason.LIMIT_EXCEEDED)
}
"""The reasons that gas estimation never predicts, so that callers cannot probe hidden limits and
restrictions. A payer may know them afterwards.
"""


def block_to_json(block: Block, transactions: Sequence[object]) -> Document:
    """Return a block as Ethereum JSON. `transactions` holds hashes or full transaction objects."""
    root = _ZERO_HASH if transactions else _EMPTY_TRIE_ROOT
    return {
        "number": encode_quantity(block.height),
        "hash": encode_data(block.link),
        "parentHash": encode_data(block.parent_link),
        "timestamp": encode_quantity(block.time_ms // 1000),
        "transactions": list(transactions),
        "baseFeePerGas": _ZERO,
        "gasLimit": encode_quantity(GAS_LIMIT),
        "gasUsed": _ZERO,
        "difficulty": _ZERO,
        "totalDifficulty": _ZERO,
        "extraData": "0x",
        "logsBloom": _BLOOM,
        "miner": encode_data(ZERO_ADDRESS),
        "mixHash": _ZERO_HASH,
        "nonce": encode_data(bytes(8)),
        "receiptsRoot": root,
        "stateRoot": _ZERO_HASH,
        "transactionsRoot": root,
        "sha3Uncles": _NO_UNCLES,
        "size": _ZERO,
        "uncles": [],
    }


def header_to_json(block: Block) -> Document:
    """Return a block header as Ethereum JSON, for subscriptions.

    The block's payments are not looked up, so the roots never indicate an empty block. Otherwise
    clients that skip empty blocks would miss payments.
    """
    document = block_to_json(block, ())
    return {
        name: value
        for name, value in document.items()
        if name not in ("transactions", "uncles", "size", "totalDifficulty")
    } | {"receiptsRoot": _ZERO_HASH, "transactionsRoot": _ZERO_HASH}


def transaction_to_json(
    payment: EthereumPayment, assets: AssetRegistry, *, pending: bool = False
) -> Document:
    """Return a payment as an Ethereum transaction that calls its asset's contract.

    If `pending` is True, the block fields are null. The call shows one leg, whose index is in the
    additional field `leg` unless it is 0.
    """
    return {
        "hash": encode_data(payment.digest),
        "blockHash": None if pending else encode_data(payment.link),
        "blockNumber": None if pending else encode_quantity(payment.height),
        "transactionIndex": None if pending else encode_quantity(payment.index),
        "from": format_address(payment.payer),
        "to": format_address(assets.contract_address(payment.asset)),
        "input": encode_data(encode_transfer_call(payment.payee, payment.amount_minor)),
        "value": _ZERO,
        "nonce": _ZERO,
        "gas": encode_quantity(GAS),
        "gasPrice": _ZERO,
        "chainId": encode_quantity(assets.chain),
        "type": _ZERO,
        "v": _ZERO,
        "r": _ZERO,
        "s": _ZERO,
        **({"leg": encode_quantity(payment.leg)} if payment.leg else {}),
    }


def receipt_to_json(payment: EthereumPayment, assets: AssetRegistry) -> Document:
    """Return a payment's Ethereum receipt: status 1 with one log per leg, or else status 0."""
    legs = (payment, *payment.further_legs) if payment.settled else ()
    return {
        "transactionHash": encode_data(payment.digest),
        "transactionIndex": encode_quantity(payment.index),
        "blockHash": encode_data(payment.link),
        "blockNumber": encode_quantity(payment.height),
        "from": format_address(payment.payer),
        "to": format_address(assets.contract_address(payment.asset)),
        "status": encode_quantity(payment.settled),
        "logs": [log_to_json(leg, assets) for leg in legs],
        "logsBloom": _BLOOM,
        "contractAddress": None,
        "cumulativeGasUsed": _ZERO,
        "gasUsed": _ZERO,
        "effectiveGasPrice": _ZERO,
        "type": _ZERO,
        **_REVERT_REASONS.get(payment.reason, {}),
    }


def log_to_json(payment: EthereumPayment, assets: AssetRegistry) -> Document:
    """Return the ERC-20 `Transfer` log of one leg."""
    payer = ZERO_ADDRESS if payment.issued else payment.payer
    return {
        "address": format_address(assets.contract_address(payment.asset)),
        "topics": [
            encode_data(TRANSFER_TOPIC),
            encode_data(pad_address(payer)),
            encode_data(pad_address(payment.payee)),
        ],
        "data": encode_data(encode_uint(payment.amount_minor)),
        "blockNumber": encode_quantity(payment.height),
        "blockHash": encode_data(payment.link),
        "blockTimestamp": encode_quantity(payment.time_ms // 1000),
        "transactionHash": encode_data(payment.digest),
        "transactionIndex": encode_quantity(payment.index),
        "logIndex": encode_quantity(payment.log_index),
        "removed": False,
    }
