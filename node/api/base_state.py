"""Serves the state from which a books service starts if nodes have pruned the blocks that it needs.

Both routes read a database snapshot in a worker thread. `network.proofs.base_state` has the format.
"""

from collections.abc import Generator, Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import Final, TypeAlias

import msgspec
from aiohttp import hdrs, web

from tallystick.common.errors import require_present
from tallystick.network.proofs.base_state import (
    HEIGHT_KEY,
    BaseStateBuilder,
    build_base_statement,
    encode_frame,
)
from tallystick.network.proofs.state_proof import NO_BLIND, derive_blinding_salt
from tallystick.network.proofs.verifier import ACCOUNT_KEY_PREFIX
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.node.api.backup import stream_chunks
from tallystick.node.api.bank_feed import parse_feed_bank
from tallystick.node.api.block_feed import wait_for_height
from tallystick.node.api.checkpoints import parse_height
from tallystick.node.api.dependencies import DEPENDENCIES, SCHEDULER
from tallystick.node.api.route_terms import ALL_READERS, NEEDED, READERS
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.accounts import decode_row
from tallystick.node.core.sync.recent_writes import RECENT_MS
from tallystick.server.http.middleware import PRINCIPAL
from tallystick.server.http.route import RouteTable

STATE_TABLES: Final = (schema.ACCOUNT, schema.RECORD, schema.FINAL)
DOWNLOADERS: web.AppKey[set[object]] = web.AppKey("base_state_downloaders", set)
"""The principals and banks with a download in progress. Each holds a database snapshot open."""

_Chunks: TypeAlias = Iterator[list[tuple[bytes, bytes]]]
_CONTENT_TYPE: Final = "application/octet-stream"
_REFUSALS: Final = (RejectReason.OVERLOADED, RejectReason.NOT_READY)

ROUTES: Final = RouteTable(media_types=(_CONTENT_TYPE,))


@ROUTES.add("base_state", "GET /v1/base-state", ALL_READERS, refusals=_REFUSALS)
async def get_base_state(request: web.Request) -> web.StreamResponse:
    """Stream every account and state record after a recent block, as frames of msgpack `[key,
    value, blinding salt]` rows. The books service verifies the rows against the state root.
    """
    if request.method == hdrs.METH_HEAD:
        return web.Response(content_type=_CONTENT_TYPE)
    with _open_state(request, request[PRINCIPAL].name) as chunks:
        return await stream_chunks(
            request, _encode_frames(chunks), request.app[SCHEDULER].run_in_thread
        )


@ROUTES.add(
    "feed_base_state",
    "GET /v1/feed/base-state",
    READERS,
    query={
        "at": f"The height of a block that will be final within a few seconds. {NEEDED}",
        "bank": "The bank's number. The default is the token's bank.",
    },
    refusals=(RejectReason.BAD_REQUEST, RejectReason.FOREIGN_ACCOUNT, *_REFUSALS),
    served_by_observer=False,
)
async def get_feed_base_state(request: web.Request) -> web.Response:
    """On a confidential network, get the part of the ledger state that is visible in one bank's
    feed. The response has two frames: a `BaseState` and this validator's signature over it.
    """
    dependencies = request.app[DEPENDENCIES]
    bank, height = parse_feed_bank(request), parse_height("at", request.query.get("at", ""))
    with _open_state(request, bank) as chunks:
        builder = await _read_state_at(request, chunks, bank, height)
    state = await request.app[SCHEDULER].run_in_thread(
        lambda: msgspec.msgpack.encode(builder.build())
    )
    network = dependencies.network
    statement = build_base_statement(network.chain, network.genesis.lane, bank, height, state)
    signer = require_present(dependencies.read_signer, "a validator has no read signer")
    frames = state, msgspec.msgpack.encode(signer.sign_statement(statement)), b""
    return web.Response(body=b"".join(map(encode_frame, frames)), content_type=_CONTENT_TYPE)


async def _read_state_at(
    request: web.Request, chunks: _Chunks, bank: int, height: int
) -> BaseStateBuilder:
    """Take a snapshot now, and add the writes of the blocks up to `height` once they are final.

    A node stores only its latest state, so validators can agree only on a height in the future.
    """
    dependencies = request.app[DEPENDENCIES]
    missed = Refused(RejectReason.NOT_READY, f"Cannot read the state at height {height}.")
    run_in_thread = request.app[SCHEDULER].run_in_thread
    chunk = await run_in_thread(lambda: next(chunks, None))
    await wait_for_height(request.app, height, RECENT_MS)
    recent = require_present(dependencies.recent_writes, "a validator has no recent writes").blocks
    blocks = [block for block in recent if block.header.height <= height]
    if not blocks or blocks[-1].header.height != height:
        raise missed
    writes = {key: value for block in blocks for key, value in block.rows.items()}
    builder = BaseStateBuilder(bank)

    def add_rows(rows: Iterable[tuple[bytes, bytes | None]]) -> None:
        for key, value, _ in convert_state_rows(rows):
            if key != HEIGHT_KEY:
                builder.add(key, value)
            elif not blocks[0].header.height - 1 <= int.from_bytes(value, "big") <= height:
                raise missed

    while chunk is not None:
        add_rows(row for row in chunk if row[0] not in writes)
        chunk = await run_in_thread(lambda: next(chunks, None))
    await run_in_thread(lambda: add_rows(writes.items()))
    return builder


@contextmanager
def _open_state(request: web.Request, downloader: object) -> Iterator[_Chunks]:
    """Yield the state's rows in chunks. The first chunk takes the snapshot."""
    downloaders, read_rows = request.app[DOWNLOADERS], request.app[DEPENDENCIES].state_rows
    if read_rows is None:
        raise Refused(RejectReason.NOT_READY, "This node serves no base state. Try another node.")
    if downloader in downloaders:
        raise Refused(RejectReason.OVERLOADED, "You are already downloading a base state.")
    chunks = read_rows()
    downloaders.add(downloader)
    try:
        yield chunks
    finally:
        downloaders.remove(downloader)
        if isinstance(chunks, Generator):
            with suppress(ValueError):  # still running in a thread, and ends with it
                chunks.close()


def convert_state_rows(
    rows: Iterable[tuple[bytes, bytes | None]],
) -> Iterator[tuple[bytes, bytes, bytes]]:
    """Convert database rows to the (key, value, blinding salt) that the state root covers."""
    for key, value in rows:
        if value is None:
            continue
        if key == schema.FINAL:
            yield HEIGHT_KEY, value[:8], NO_BLIND
        elif key.startswith(schema.ACCOUNT):
            row = decode_row(value)
            salt = derive_blinding_salt(row.seed, row.height)
            yield ACCOUNT_KEY_PREFIX + key[1:], row.value, salt
        elif key.startswith(schema.RECORD):
            yield key[1:], value, NO_BLIND


def _encode_frames(chunks: _Chunks) -> Generator[bytes, None, None]:
    for chunk in chunks:
        yield encode_frame(msgspec.msgpack.encode(list(convert_state_rows(chunk))))
    yield encode_frame(b"")
