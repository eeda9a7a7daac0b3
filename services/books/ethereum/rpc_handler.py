"""Handles JSON-RPC messages. All ledger reads for one message use the same snapshot.

The individual methods are defined in `network.ethereum`. The servers handle transport and
authentication.
"""

import secrets
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Final

import msgspec
import structlog

from tallystick.common.errors import OperationalError
from tallystick.network.ethereum.erc20 import AssetRegistry
from tallystick.network.ethereum.errors import INTERNAL, REFUSED, UNAVAILABLE, RpcError
from tallystick.network.ethereum.json_rpc import (
    Request,
    build_response,
    get_positional_params,
    is_batch,
    parse_batch,
    parse_request,
)
from tallystick.network.ethereum.methods import NEEDS_LEDGER, MethodDispatcher
from tallystick.network.wire.errors import Refused
from tallystick.services.books.api.block_waiters import BlockWatcher
from tallystick.services.books.ethereum.account_cache import AccountCache
from tallystick.services.books.ethereum.ledger_reads import LedgerReads
from tallystick.services.books.ethereum.read_batcher import ReadBatcher
from tallystick.services.database.blocks.digest_cache import DigestCache
from tallystick.services.database.queries.active_limits import list_asset_codes
from tallystick.services.database.read_snapshot import Books, ReadSnapshot
from tallystick.services.database.shard_access import require_viewer_on_shard
from tallystick.services.database.visibility import Viewer

MARK_BYTES: Final = 8
_CHEAP_METHODS: Final = frozenset({"eth_blockNumber", "eth_call", "eth_getBalance", "eth_getCode"})
"""Cheap methods that need only one or two index lookups."""
log = structlog.get_logger("tallystick.books")
_encode: Final = msgspec.json.Encoder().encode


@dataclass(frozen=True, slots=True)
class _PendingRequest:
    """A request that needs ledger data, and its index in the batch."""

    position: int
    request: Request


class RpcHandler:
    """Handles the JSON-RPC requests of one server."""

    def __init__(self, books: Books, watch: BlockWatcher, version: str) -> None:
        self.books = books
        self.assets = AssetRegistry(books.genesis)
        self.methods = MethodDispatcher(
            self.assets, version, lambda: secrets.token_bytes(MARK_BYTES)
        )
        self.digests = DigestCache()
        self._accounts = AccountCache()
        self._batcher = ReadBatcher(books)
        self._assets_height = -1
        self.block_watcher = watch

    async def handle_message(self, viewer: Viewer, body: bytes, min_block_height: int = 0) -> bytes:
        """Return the response to a JSON-RPC request or batch.

        Ledger reads wait until the block at height `min_block_height` is indexed.
        """
        try:
            requests = parse_batch(body) if is_batch(body) else [parse_request(body)]
        except RpcError as error:
            return _encode(build_response(None, error))
        results = [self._handle_without_ledger(request) for request in requests]
        ledger_requests = [
            _PendingRequest(position, request)
            for position, request in enumerate(requests)
            if results[position] is NEEDS_LEDGER and isinstance(request, Request)
        ]
        if ledger_requests:
            ledger_results = await self._handle_ledger_requests(
                viewer, [entry.request for entry in ledger_requests], min_block_height
            )
            for entry, result in zip(ledger_requests, ledger_results, strict=True):
                results[entry.position] = result
        responses = [
            build_response(request.id if isinstance(request, Request) else None, result)
            for request, result in zip(requests, results, strict=True)
        ]
        return _encode(responses if is_batch(body) else responses[0])

    async def run_query(
        self,
        viewer: Viewer,
        work: Callable[[LedgerReads], Any],
        min_block_height: int = 0,
        *,
        short: bool = False,
    ) -> Any:
        """Run a function that reads the ledger on one database snapshot, and return its result.

        If `short` is true, it may be batched with other cheap reads. Raises `RpcError` if the books
        service cannot answer now.
        """

        def run(snapshot: ReadSnapshot) -> Any:
            require_viewer_on_shard(snapshot, viewer)
            self._refresh_assets(snapshot)
            return work(LedgerReads(snapshot, viewer, self.digests, self._accounts))

        try:
            if short and not min_block_height:
                return await self._batcher.run_query(run)
            return await self.block_watcher.run_query_at_height(min_block_height, run)
        except (Refused, OperationalError) as error:
            raise _to_rpc_error(error) from None

    def _refresh_assets(self, snapshot: ReadSnapshot) -> None:
        if snapshot.as_of.height > self._assets_height:
            self.assets.register(list_asset_codes(snapshot))
            self._assets_height = snapshot.as_of.height

    async def _handle_ledger_requests(
        self, viewer: Viewer, requests: Sequence[Request], min_block_height: int
    ) -> list[object]:
        def handle_all(reads: LedgerReads) -> list[object]:
            return [self._handle_ledger_request(reads, request) for request in requests]

        is_cheap = len(requests) == 1 and requests[0].method in _CHEAP_METHODS
        try:
            results: list[object] = await self.run_query(
                viewer, handle_all, min_block_height, short=is_cheap
            )
        except RpcError as error:
            return [error] * len(requests)
        return results

    def _handle_without_ledger(self, request: Request | RpcError) -> object:
        if isinstance(request, RpcError):
            return request
        try:
            return self.methods.dispatch_without_ledger(
                request.method, get_positional_params(request)
            )
        except RpcError as error:
            return error

    def _handle_ledger_request(self, reads: LedgerReads, request: Request) -> object:
        try:
            return self.methods.dispatch(reads, request.method, get_positional_params(request))
        except RpcError as error:
            return error
        except Refused as refusal:
            return _to_rpc_error(refusal)
        except OperationalError:
            raise
        except Exception as error:
            if type(error).__module__.startswith("sqlalchemy"):
                raise  # database errors are translated by the caller
            log.exception("a JSON-RPC request failed", method=request.method)
            return RpcError(
                INTERNAL,
                "The books service failed to process the request. See its log for the cause.",
            )


def _to_rpc_error(error: Refused | OperationalError) -> RpcError:
    if isinstance(error, Refused):
        code = UNAVAILABLE if error.reason.retryable else REFUSED
        return RpcError(code, error.detail or error.reason.sentence)
    return RpcError(UNAVAILABLE, "The books database is unavailable. Try again shortly.")
