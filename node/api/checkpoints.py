"""Serves checkpoints, consistency proofs and block hashes to monitors, witnesses and auditors.

Any authorized client may read them, because hashes reveal nothing about accounts. Verification is
in `network.proofs.checkpoints` and `network.proofs.merkle`.
"""

from typing import Final

from aiohttp import web

from tallystick.network.proofs.checkpoints import document_to_bytes
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.node.api import schemas
from tallystick.node.api.dependencies import PARTS, TURNS
from tallystick.server import bounds
from tallystick.server.http.content_negotiation import accepts_only_json

NOTE_TYPE: Final = "text/plain"
LINK_BYTES: Final = 32
_HEIGHT_MAX: Final = 2**63 - 1


def height_of(name: str, text: str) -> int:
    """Parse a height or similar non-negative integer parameter. Raises `Refused(BAD_REQUEST)` if it
    is invalid.
    """
    if not (text.isascii() and text.isdecimal() and len(text) <= 19 and int(text) <= _HEIGHT_MAX):
        raise Refused(RejectReason.BAD_REQUEST, f"{name} must be a decimal number below 2**63.")
    return int(text)


async def newest(request: web.Request) -> web.Response:
    """Respond with the latest checkpoint."""
    return _answer(request, None)


async def at_height(request: web.Request) -> web.Response:
    """Respond with the checkpoint at the requested height."""
    return _answer(request, height_of("height", request.match_info["height"]))


def _answer(request: web.Request, height: int | None) -> web.Response:
    document, note = request.app[PARTS].node.reader.checkpoint(height)
    match request.query.get("form", "document"):
        case "document":
            # Use the canonical encoding, so that a response saved with `curl` can be verified.
            return web.Response(body=document_to_bytes(document), content_type="application/json")
        case "note":
            text = note.text()
            return web.Response(text=text, content_type=NOTE_TYPE, charset="utf-8")
        case _:
            raise Refused(
                RejectReason.BAD_REQUEST, "The parameter `form` must be `document` or `note`."
            )


async def consistency(request: web.Request) -> web.Response:
    """Respond with the RFC 6962 consistency proof between two certified heights."""
    wanted = [request.query.get(name) for name in ("from", "to")]
    if wanted[0] is None or wanted[1] is None:
        raise Refused(RejectReason.BAD_REQUEST, "The parameters `from` and `to` are both required.")
    first, second = height_of("from", wanted[0]), height_of("to", wanted[1])
    if first > second:
        raise Refused(
            RejectReason.BAD_REQUEST, "The parameter `from` must not be greater than `to`."
        )
    root1, root2, proof = request.app[PARTS].node.reader.consistency(first, second)
    model = schemas.ConsistencyResponse(
        sizes=[first + 1, second + 1],
        roots=[root1.hex(), root2.hex()],
        proof=[each.hex() for each in proof],
    )
    return web.Response(text=model.model_dump_json(), content_type="application/json")


async def links(request: web.Request) -> web.Response:
    """Respond with consecutive block hashes, from which a client can rebuild the Merkle log. The
    response is binary unless the client accepts only JSON.
    """
    wanted = request.query.get("from")
    if wanted is None:
        raise Refused(RejectReason.BAD_REQUEST, "The parameter `from` is required.")
    first = height_of("from", wanted)
    async with request.app[TURNS].turn():
        found = request.app[PARTS].node.reader.links(first, bounds.LINKS_PER_ANSWER_MAX)
    if accepts_only_json(request.headers):
        each = [found[at : at + LINK_BYTES].hex() for at in range(0, len(found), LINK_BYTES)]
        text = schemas.LinksResponse(first=first, links=each).model_dump_json()
        return web.Response(text=text, content_type="application/json")
    return web.Response(body=found, content_type="application/octet-stream")
