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

from tallystick.network.ethereum.erc20 import Assets
from tallystick.network.ethereum.errors import INTERNAL, REFUSED, UNAVAILABLE, RpcError
from tallystick.network.ethereum.json_rpc import (
    Request,
    answer_to,
    is_batch,
    params_of,
    request_from,
    requests_from,
)
from tallystick.network.ethereum.methods import NEEDS_LEDGER, Methods
from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.services.books.api.block_waiters import BlockWatcher
from tallystick.services.books.ethereum.account_cache import AccountCache
from tallystick.services.books.ethereum.digest_cache import DigestCache
from tallystick.services.books.ethereum.ledger_reads import LedgerReads
from tallystick.services.books.ethereum.read_batcher import ReadBatcher
from tallystick.services.books.queries import asset_codes
from tallystick.services.books.read_snapshot import Books, ReadSnapshot
from tallystick.services.books.shard_access import require_viewer
from tallystick.services.books.visibility import Viewer

MARK_BYTES: Final = 8
_SHORT: Final = frozenset({"eth_blockNumber", "eth_call", "eth_getBalance", "eth_getCode"})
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
        self.assets = Assets(books.genesis)
        self.methods = Methods(self.assets, version, lambda: secrets.token_bytes(MARK_BYTES))
        self.digests = DigestCache()
        self._holders = AccountCache()
        self._gathering = ReadBatcher(books)
        self._learned = -1
        self.watch = watch

    async def answer(self, viewer: Viewer, body: bytes, least: int = 0) -> bytes:
        """Return the response to a JSON-RPC request or batch.

        Ledger reads wait until the block at height `least` is indexed.
        """
        try:
            asked = requests_from(body) if is_batch(body) else [request_from(body)]
        except RpcError as error:
            return _encode(answer_to(None, error))
        answers = [self._at_once(each) for each in asked]
        waiting = [
            _PendingRequest(position, each)
            for position, each in enumerate(asked)
            if answers[position] is NEEDS_LEDGER and isinstance(each, Request)
        ]
        if waiting:
            found = await self._look(viewer, [each.request for each in waiting], least)
            for each, result in zip(waiting, found, strict=True):
                answers[each.position] = result
        documents = [
            answer_to(each.id if isinstance(each, Request) else None, result)
            for each, result in zip(asked, answers, strict=True)
        ]
        return _encode(documents if is_batch(body) else documents[0])

    async def ask(
        self,
        viewer: Viewer,
        work: Callable[[LedgerReads], Any],
        least: int = 0,
        *,
        short: bool = False,
    ) -> Any:
        """Run a function that reads the ledger on one database snapshot, and return its result.

        If `short` is true, it may be batched with other cheap reads. Raises `RpcError` if the books
        service cannot answer now.
        """

        def run(look: ReadSnapshot) -> Any:
            require_viewer(look, viewer)
            self._learn_assets(look)
            return work(LedgerReads(look, viewer, self.digests, self._holders))

        try:
            if short and not least:
                return await self._gathering.ask(run)
            return await self.watch.ask(least, run)
        except (Refused, OperationalError) as error:
            raise _error_of(error) from None

    def _learn_assets(self, look: ReadSnapshot) -> None:
        """Update the server's list of known assets with any that were added to the ledger since the
        last update.
        """
        if look.as_of.height > self._learned:
            self.assets.learn(asset_codes(look))
            self._learned = look.as_of.height

    async def _look(self, viewer: Viewer, requests: Sequence[Request], least: int) -> list[object]:
        def answered(reads: LedgerReads) -> list[object]:
            return [self._answer(reads, each) for each in requests]

        short = len(requests) == 1 and requests[0].method in _SHORT
        try:
            found: list[object] = await self.ask(viewer, answered, least, short=short)
        except RpcError as error:
            return [error] * len(requests)
        return found

    def _at_once(self, asked: Request | RpcError) -> object:
        if isinstance(asked, RpcError):
            return asked
        try:
            return self.methods.at_once(asked.method, params_of(asked))
        except RpcError as error:
            return error

    def _answer(self, reads: LedgerReads, request: Request) -> object:
        try:
            return self.methods.answer(reads, request.method, params_of(request))
        except RpcError as error:
            return error
        except Refused as refused:
            return _error_of(refused)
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


def _error_of(error: Refused | OperationalError) -> RpcError:
    if isinstance(error, Refused):
        code = UNAVAILABLE if error.reason.retryable else REFUSED
        return RpcError(code, error.detail or error.reason.sentence)
    return RpcError(UNAVAILABLE, "The books database is unavailable. Try again shortly.")
