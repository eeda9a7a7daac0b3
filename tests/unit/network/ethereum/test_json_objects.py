"""Tests that the JSON for blocks, transactions and receipts satisfies the strictest Ethereum
clients.
"""

import re
from typing import Any

from tallystick.network.ethereum.erc20 import AssetRegistry
from tallystick.network.ethereum.json_objects import (
    block_to_json,
    header_to_json,
    receipt_to_json,
    transaction_to_json,
)
from tallystick.network.wire.eip712 import keccak
from tests.books.ledgers import make_test_genesis
from tests.unit.network.ethereum.ledger import FakeReads

ASSETS = AssetRegistry(make_test_genesis())
EMPTY_ROOT = "0x" + keccak(b"\x80").hex()
"""The root of an empty Merkle-Patricia trie: the hash of the RLP-encoded empty string."""
QUANTITY = re.compile("0x(0|[1-9a-f][0-9a-f]*)")
NUMBERS = {
    "blockNumber",
    "timestamp",
    "blockTimestamp",
    "transactionIndex",
    "logIndex",
    "number",
    "size",
    "difficulty",
    "totalDifficulty",
    "baseFeePerGas",
    "gasLimit",
    "gasUsed",
    "cumulativeGasUsed",
    "effectiveGasPrice",
    "gas",
    "gasPrice",
    "value",
    "chainId",
    "type",
    "status",
    "v",
    "r",
    "s",
}
"""Fields that go-ethereum parses as numbers. A block's nonce is the exception: it is 8 bytes."""


def test_block_roots_indicate_whether_block_is_empty() -> None:
    reads = FakeReads()
    payment = reads.pay(b"\x01" * 20, b"\x02" * 20)
    block = reads.block(payment.height)
    assert block is not None
    empty, full = block_to_json(block, ()), block_to_json(block, [payment.digest])
    for root in ("transactionsRoot", "receiptsRoot"):
        assert empty[root] == EMPTY_ROOT != full[root]
        assert header_to_json(block)[root] != EMPTY_ROOT, "a client would skip the block as empty"


def test_numbers_have_no_leading_zeros() -> None:
    reads = FakeReads()
    payment = reads.pay(b"\x01" * 20, b"\x02" * 20)
    block = reads.block(payment.height)
    assert block is not None
    transaction = transaction_to_json(payment, ASSETS)
    seen = set()

    def check_quantities(document: dict[str, Any]) -> None:
        for name, value in document.items():
            if name in NUMBERS:
                seen.add(name)
                assert QUANTITY.fullmatch(value), (name, value)

    receipt = receipt_to_json(payment, ASSETS)
    for document in (block_to_json(block, [transaction]), transaction, receipt, *receipt["logs"]):
        check_quantities(document)
    assert seen == NUMBERS
