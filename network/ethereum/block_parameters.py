"""Parses the block and log filter parameters of Ethereum JSON-RPC methods (execution-apis)."""

from collections.abc import Mapping
from typing import Any, Final

from tallystick.network.ethereum.erc20 import TRANSFER, Assets
from tallystick.network.ethereum.errors import REFUSED, TOO_MUCH, RpcError, bad_params
from tallystick.network.ethereum.hex_encoding import data_from, quantity_from
from tallystick.network.ethereum.ledger_port import LogQuery, Reads

NEWEST: Final = ("latest", "pending", "safe", "finalized")
"""The block tags that mean the latest block. Every block is final, and none is pending."""
ALTERNATIVES_MAX: Final = 1_000
"""The maximum number of addresses or topics in one position of a filter."""
_FILTER: Final = frozenset({"fromBlock", "toBlock", "address", "topics", "blockHash"})


def height_from(reads: Reads, written: object) -> int:
    """Resolve a block number, tag or hash to a height. Raises `RpcError` if there is no such
    block.
    """
    if written is None or written in NEWEST:
        return reads.height
    if written == "earliest":
        return 0
    if isinstance(written, Mapping):  # EIP-1898
        if "blockHash" in written:
            return _height_of(reads, data_from(written["blockHash"], "blockHash", 32))
        return height_from(reads, written.get("blockNumber"))
    if isinstance(written, str) and len(written) == 66:
        return _height_of(reads, data_from(written, "the block", 32))
    height = quantity_from(written, "The block")
    if height > reads.height:
        raise RpcError(
            REFUSED, f"Block {height} does not exist yet. The latest block is {reads.height}."
        )
    return height


def _height_of(reads: Reads, link: bytes) -> int:
    block = reads.block(link)
    if block is None:
        raise RpcError(REFUSED, "There is no block with this hash.")
    return block.height


def logs_from(reads: Reads, assets: Assets, written: object) -> LogQuery:
    """Parse an `eth_getLogs` filter, or raise `RpcError` if it is invalid."""
    if not isinstance(written, Mapping):
        raise bad_params(
            "The filter must be an object with fromBlock, toBlock, address and topics."
        )
    if unknown := sorted(set(map(str, written)) - _FILTER):
        raise bad_params(f"Unknown filter field {unknown[0]!r}.")
    if written.get("blockHash") is not None:
        first = last = height_from(reads, {"blockHash": written["blockHash"]})
    else:
        first = _bound(reads, written.get("fromBlock"))
        last = min(_bound(reads, written.get("toBlock")), reads.height)
    return LogQuery(first, last, *_matching(assets.codes, written))


def _bound(reads: Reads, written: object) -> int:
    """Resolve one end of a block range. Unlike `height_from`, this allows future heights."""
    number = isinstance(written, int) or (
        isinstance(written, str) and written[:2] == "0x" and len(written) < 66
    )
    return quantity_from(written, "A block") if number else height_from(reads, written)


def _matching(
    codes: Mapping[bytes, str], written: Mapping[Any, Any]
) -> tuple[frozenset[str] | None, frozenset[bytes] | None, frozenset[bytes] | None]:
    """Return the sets of assets, payers and payees that an Ethereum log filter selects.

    None in place of a set matches any value.
    """
    addresses = _any_of(written.get("address"), "address", 20)
    topics = written.get("topics") or []
    if not isinstance(topics, list | tuple) or len(topics) > 4:
        raise bad_params("topics must be a list of at most four entries.")
    kind, payers, payees, more = (
        _any_of(topic, "topic", 32) for topic in (*topics, None, None, None, None)[:4]
    )
    chosen = None
    if addresses is not None:
        chosen = frozenset(codes[each] for each in addresses if each in codes)
    if (kind is not None and TRANSFER not in kind) or more is not None:
        chosen = frozenset()  # Transfer is the only event, and it has two indexed arguments
    return chosen, _accounts(payers), _accounts(payees)


def _any_of(written: object, name: str, size: int) -> frozenset[bytes] | None:
    if written is None or written == []:
        return None
    several = written if isinstance(written, list | tuple) else [written]
    if len(several) > ALTERNATIVES_MAX:
        raise RpcError(TOO_MUCH, f"A filter accepts at most {ALTERNATIVES_MAX} values per {name}.")
    if None in several:
        return None
    return frozenset(data_from(each, f"A filter's {name}", size) for each in several)


def _accounts(topics: frozenset[bytes] | None) -> frozenset[bytes] | None:
    return None if topics is None else frozenset(each[12:] for each in topics if not any(each[:12]))
