"""Tests that the JSON for blocks, transactions and receipts satisfies the strictest Ethereum
clients.
"""

import re
from typing import Any

from tallystick.network.ethereum.erc20 import Assets
from tallystick.network.ethereum.json_objects import (
    block_document,
    header_document,
    receipt_document,
    transaction_document,
)
from tallystick.network.wire.eip712 import keccak
from tests.books.ledgers import town_genesis
from tests.unit.network.ethereum.ledger import Shelf

ASSETS = Assets(town_genesis())
EMPTY_ROOT = "0x" + keccak(b"\x80").hex()
"""The root of an empty Merkle-Patricia trie: the hash of the RLP-encoded empty string."""
QUANTITY = re.compile("0x(0|[1-9a-f][0-9a-f]*)")
NUMBERS = {
    "blockNumber", "timestamp", "blockTimestamp", "transactionIndex", "logIndex", "number", "size", "difficulty", "totalDifficulty",
    "baseFeePerGas", "gasLimit", "gasUsed", "cumulativeGasUsed", "effectiveGasPrice", "gas", "gasPrice", "value", "chainId", "type", "status",
    "v", "r", "s",
}  # fmt: skip
"""Fields that go-ethereum parses as numbers. A block's nonce is the exception: it is 8 bytes."""


def test_a_blocks_roots_say_whether_it_has_transactions() -> None:
    shelf = Shelf()
    payment = shelf.pay(b"\x01" * 20, b"\x02" * 20)
    block = shelf.block(payment.height)
    assert block is not None
    empty, full = block_document(block, ()), block_document(block, [payment.digest])
    for root in ("transactionsRoot", "receiptsRoot"):
        assert empty[root] == EMPTY_ROOT != full[root]
        assert header_document(block)[root] != EMPTY_ROOT, "whoever skips empty blocks misses one"


def test_numbers_have_no_leading_zeros() -> None:
    shelf = Shelf()
    payment = shelf.pay(b"\x01" * 20, b"\x02" * 20)
    block = shelf.block(payment.height)
    assert block is not None
    transaction = transaction_document(payment, ASSETS)
    seen = set()

    def look(document: dict[str, Any]) -> None:
        for name, value in document.items():
            if name in NUMBERS:
                seen.add(name)
                assert QUANTITY.fullmatch(value), (name, value)

    receipt = receipt_document(payment, ASSETS)
    for each in (block_document(block, [transaction]), transaction, receipt, *receipt["logs"]):
        look(each)
    assert seen == NUMBERS
