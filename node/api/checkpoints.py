"""Serves checkpoints, consistency proofs, block hashes and validator set changes to verifiers.

Any authorized client may read them, because hashes reveal nothing about accounts. Verification is
in `network.proofs.checkpoints` and `network.proofs.merkle`.
"""

from typing import Final

import msgspec
from aiohttp import web

from tallystick.network.proofs.checkpoints import checkpoint_to_bytes
from tallystick.network.proofs.json_format import to_document
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.node.api import schemas
from tallystick.node.api.dependencies import CPU_THROTTLE, DEPENDENCIES
from tallystick.server import bounds
from tallystick.server.http.content_negotiation import accepts_only_json

NOTE_TYPE: Final = "text/plain"
LINK_BYTES: Final = 32
_HEIGHT_MAX: Final = 2**63 - 1


def parse_height(name: str, text: str) -> int:
    """Parse a height or similar non-negative integer parameter. Raises `Refused(BAD_REQUEST)` if it
    is invalid.
    """
    if not (text.isascii() and text.isdecimal() and len(text) <= 19 and int(text) <= _HEIGHT_MAX):
        raise Refused(RejectReason.BAD_REQUEST, f"{name} must be a decimal number below 2**63.")
    return int(text)


async def get_latest_checkpoint(request: web.Request) -> web.Response:
    """Respond with the latest checkpoint."""
    return _build_checkpoint_response(request, None)


async def get_checkpoint(request: web.Request) -> web.Response:
    """Respond with the checkpoint at the requested height."""
    return _build_checkpoint_response(request, parse_height("height", request.match_info["height"]))


def _build_checkpoint_response(request: web.Request, height: int | None) -> web.Response:
    document, note = request.app[DEPENDENCIES].node.reader.checkpoint(height)
    match request.query.get("form", "document"):
        case "document":
            # Use the canonical encoding, so that a response saved with `curl` can be verified.
            return web.Response(body=checkpoint_to_bytes(document), content_type="application/json")
        case "note":
            text = note.text()
            return web.Response(text=text, content_type=NOTE_TYPE, charset="utf-8")
        case _:
            raise Refused(
                RejectReason.BAD_REQUEST, "The parameter `form` must be `document` or `note`."
            )


async def get_consistency_proof(request: web.Request) -> web.Response:
    """Respond with the RFC 6962 consistency proof between two certified heights."""
    from_param = request.query.get("from")
    to_param = request.query.get("to")
    if from_param is None or to_param is None:
        raise Refused(RejectReason.BAD_REQUEST, "The parameters `from` and `to` are both required.")
    from_height = parse_height("from", from_param)
    to_height = parse_height("to", to_param)
    if from_height > to_height:
        raise Refused(
            RejectReason.BAD_REQUEST, "The parameter `from` must not be greater than `to`."
        )
    reader = request.app[DEPENDENCIES].node.reader
    from_root, to_root, proof = reader.prove_consistency(from_height, to_height)
    model = schemas.ConsistencyResponse(
        sizes=[from_height + 1, to_height + 1],
        roots=[from_root.hex(), to_root.hex()],
        proof=[node_hash.hex() for node_hash in proof],
    )
    return web.Response(text=model.model_dump_json(), content_type="application/json")


async def get_block_hashes(request: web.Request) -> web.Response:
    """Respond with consecutive block hashes, from which a client can rebuild the Merkle log. The
    response is binary unless the client accepts only JSON.
    """
    from_param = request.query.get("from")
    if from_param is None:
        raise Refused(RejectReason.BAD_REQUEST, "The parameter `from` is required.")
    first_height = parse_height("from", from_param)
    async with request.app[CPU_THROTTLE].acquire():
        reader = request.app[DEPENDENCIES].node.reader
        packed_hashes = reader.read_block_hashes(first_height, bounds.LINKS_PER_ANSWER_MAX)
    if accepts_only_json(request.headers):
        hex_hashes = [
            packed_hashes[offset : offset + LINK_BYTES].hex()
            for offset in range(0, len(packed_hashes), LINK_BYTES)
        ]
        text = schemas.LinksResponse(first=first_height, links=hex_hashes).model_dump_json()
        return web.Response(text=text, content_type="application/json")
    return web.Response(body=packed_hashes, content_type="application/octet-stream")


async def get_epoch_steps(request: web.Request) -> web.Response:
    """Respond with one page of validator set changes."""
    first_epoch = parse_height("from", request.query.get("from", "1"))
    if first_epoch == 0:
        raise Refused(
            RejectReason.BAD_REQUEST,
            "The parameter `from` must be at least 1. The genesis document defines epoch 0.",
        )
    async with request.app[CPU_THROTTLE].acquire():
        page = request.app[DEPENDENCIES].node.reader.read_epoch_page(first_epoch)
        body = msgspec.json.encode(to_document(page))
    return web.Response(body=body, content_type="application/json")
