"""Ethereum filters and subscriptions, which report new blocks and logs.

A filter id encodes the query and its starting block, so filters survive a server restart without
stored state. After a restart, a filter repeats the results that it had already delivered. Clients
can deduplicate events by transaction hash and logIndex, which never change.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final, Literal, cast

import msgspec

from tallystick.common.bounded_cache import BoundedCache
from tallystick.network.ethereum.block_parameters import logs_from
from tallystick.network.ethereum.erc20 import Assets
from tallystick.network.ethereum.errors import REFUSED, TOO_MUCH, RpcError, bad_params
from tallystick.network.ethereum.hex_encoding import data
from tallystick.network.ethereum.json_objects import header_document, log_document
from tallystick.network.ethereum.ledger_port import Reads

Kind = Literal["logs", "blocks", "newHeads"]
"""What a filter reports: logs, block hashes or block headers."""

FILTERS_MAX: Final = 10_000
"""The maximum number of filter cursors kept. An evicted filter restarts from its first block."""
BLOCKS_MAX: Final = 1_000
"""The maximum number of new blocks per response. The rest follow in the next response."""
ID_BYTES_MAX: Final = 4_096


class Question(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """The query of a filter or subscription."""

    kind: Kind
    filter: dict[str, Any] = {}
    """The log filter, in the format of `eth_getLogs`."""


@dataclass(frozen=True, slots=True)
class FilterChanges:
    """A batch of a filter's new logs or blocks, with the height of the last block that was
    searched.
    """

    height: int
    found: list[Any]


def parse_filter_query(written: object) -> Question:
    """Parse a client's filter query, or raise `RpcError` if it is invalid."""
    try:
        return msgspec.convert(written, Question)
    except msgspec.ValidationError:
        raise bad_params(
            "Invalid filter query. The query must consist of a kind (logs or blocks) and a filter."
        ) from None


def news(reads: Reads, assets: Assets, question: Question, after: int) -> FilterChanges:
    """Return a filter's new logs or blocks since a given block height, as many as fit in one
    response.
    """
    if after >= reads.height:
        return FilterChanges(after, [])
    if question.kind != "logs":
        last = min(reads.height, after + BLOCKS_MAX)
        found = [reads.block(height) for height in range(after + 1, last + 1)]
        blocks = [block for block in found if block is not None]
        if question.kind == "newHeads":
            return FilterChanges(last, [header_document(block) for block in blocks])
        return FilterChanges(last, [data(block.link) for block in blocks])
    wanted = logs_from(reads, assets, question.filter)
    last = reads.reach(after + 1, reads.height)
    while True:
        try:
            payments = reads.transfers(replace(wanted, first=after + 1, last=last))
        except RpcError as error:
            if error.code != TOO_MUCH or last == after + 1:
                raise
            last = (after + 1 + last) // 2
        else:
            return FilterChanges(last, [log_document(each, assets) for each in payments])


def filter_start_height(reads: Reads, assets: Assets, question: Question) -> int:
    """Return the block height after which a new filter reports results.

    This is the latest height, unless the filter's `fromBlock` asks for earlier blocks.
    """
    if question.kind != "logs":
        return reads.height
    if question.filter.get("blockHash") is not None:
        raise bad_params(
            "A filter for new logs does not accept blockHash. Use eth_getLogs instead."
        )
    wanted = logs_from(reads, assets, question.filter)
    named = question.filter.get("fromBlock")
    return reads.height if named in _NOW else min(wanted.first - 1, reads.height)


_NOW: Final = (None, "latest", "pending", "safe", "finalized")


class _Id(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    mark: bytes
    after: int
    question: Question


class Filters:
    """The installed filters and their cursors, by filter id."""

    def __init__(self) -> None:
        self._told: BoundedCache[str, int | None] = BoundedCache(limit=FILTERS_MAX)

    def add(self, question: Question, after: int, mark: bytes) -> str:
        """Return the id for a new filter. The id encodes the filter's query and starting height.

        `mark` is random, so identical queries get distinct ids.
        """
        content = msgspec.msgpack.encode(_Id(mark, after, question))
        if len(content) > ID_BYTES_MAX:
            raise RpcError(TOO_MUCH, "The filter has too many addresses. Use eth_getLogs instead.")
        return "0x" + content.hex()

    def find(self, id_: object) -> tuple[Question, int]:
        """Return a filter's query and cursor height, or raise `RpcError` if the filter is
        unknown.
        """
        known = _read(id_)
        told = self._told.get(cast("str", id_), known.after)
        if told is None:
            raise _unknown()
        return known.question, told

    def tell(self, id_: str, height: int) -> None:
        """Record that a filter's results were delivered up to `height`."""
        self._keep(id_, height)

    def end(self, id_: object) -> bool:
        """Uninstall a filter, and return whether it existed."""
        try:
            self.find(id_)
        except RpcError:
            return False
        self._keep(cast("str", id_), None)
        return True

    def _keep(self, id_: str, told: int | None) -> None:
        self._told.put(id_, told, refresh=True)


def _read(id_: object) -> _Id:
    if not isinstance(id_, str) or len(id_) > 2 * ID_BYTES_MAX + 2:
        raise _unknown()
    try:
        return msgspec.msgpack.decode(bytes.fromhex(id_.removeprefix("0x")), type=_Id)
    except (ValueError, msgspec.DecodeError):
        raise _unknown() from None


def _unknown() -> RpcError:
    return RpcError(REFUSED, "filter not found")


class FilterMethods:
    """The JSON-RPC methods that create, poll and uninstall filters."""

    def __init__(self, assets: Assets, mark: Callable[[], bytes]) -> None:
        """Map the JSON-RPC filter method names to their handlers.

        `mark` must return new random bytes on each call. They make filter ids unique.
        """
        self._assets = assets
        self._mark = mark
        self._filters = Filters()
        self.table: Mapping[str, Callable[[Reads, Sequence[Any]], object]] = {
            "eth_newFilter": self._new,
            "eth_newBlockFilter": self._new_blocks,
            "eth_getFilterChanges": self._changes,
            "eth_getFilterLogs": self._logs,
            "eth_uninstallFilter": lambda _, params: self._filters.end(_first(params)),
        }

    def _new(self, reads: Reads, params: Sequence[Any]) -> str:
        return self._add(reads, Question("logs", filter_from(_first(params))))

    def _new_blocks(self, reads: Reads, _: Sequence[Any]) -> str:
        return self._add(reads, Question("blocks"))

    def _add(self, reads: Reads, question: Question) -> str:
        return self._filters.add(
            question, filter_start_height(reads, self._assets, question), self._mark()
        )

    def _changes(self, reads: Reads, params: Sequence[Any]) -> list[Any]:
        question, after = self._filters.find(_first(params))
        found = news(reads, self._assets, question, after)
        self._filters.tell(_first(params), found.height)
        return found.found

    def _logs(self, reads: Reads, params: Sequence[Any]) -> list[Any]:
        """Return all of a filter's logs since its first block, including those already
        delivered.
        """
        id_ = _first(params)
        question, _ = self._filters.find(id_)
        wanted = logs_from(reads, self._assets, question.filter)
        wanted = replace(wanted, first=_read(id_).after + 1, last=reads.height)
        return [log_document(each, self._assets) for each in reads.transfers(wanted)]


def filter_from(written: object) -> dict[str, Any]:
    """Parse the filter of `eth_newFilter` or `eth_subscribe`. A missing filter matches all logs."""
    if written is None:
        return {}
    if not isinstance(written, Mapping):
        raise bad_params("The filter must be an object with fromBlock, address and topics.")
    return dict(written)


def _first(params: Sequence[Any]) -> Any:
    return params[0] if params else None
