"""Serves checkpoints, consistency proofs, block hashes and validator set changes to verifiers.

Any authorized client may read them, because hashes reveal nothing about accounts. Verification is
in `network.proofs.checkpoints` and `network.proofs.merkle`.
"""

from typing import Final

import msgspec
from aiohttp import web

from tallystick.network.proofs.checkpoints import checkpoint_to_bytes
from tallystick.network.proofs.json_format import to_document
from tallystick.network.wire.errors import bad_request_error
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.node.api import schemas
from tallystick.node.api.dependencies import DEPENDENCIES
from tallystick.node.api.route_terms import ANYBODY_KNOWN, BYTES_OR_JSON, NEEDED
from tallystick.server import bounds
from tallystick.server.auth.tokens import Scope
from tallystick.server.http.content_negotiation import accepts_only_json
from tallystick.server.http.route import RouteTable, model_response

NOTE_TYPE: Final = "text/plain"
LINK_BYTES: Final = 32
_HEIGHT_MAX: Final = 2**63 - 1

_FORM_PARAM: Final = {
    "form": (
        '"document" (default): JSON for `tallystick checkpoint verify`. "note": the text that '
        "transparency log witnesses cosign."
    )
}
_FILE_OR_NOTE: Final = ("application/json", NOTE_TYPE)
ROUTES: Final = RouteTable()


def parse_height(name: str, text: str) -> int:
    """Parse a height or similar non-negative integer parameter. Raises `Refused(BAD_REQUEST)` if it
    is invalid.
    """
    if not (text.isascii() and text.isdecimal() and len(text) <= 19 and int(text) <= _HEIGHT_MAX):
        raise bad_request_error(f"{name} must be a decimal number below 2**63.")
    return int(text)


@ROUTES.add(
    "checkpoint_latest",
    "GET /v1/checkpoints/latest",
    ANYBODY_KNOWN,
    wire_format="10. Checkpoints",
    query=_FORM_PARAM,
    media_types=_FILE_OR_NOTE,
    refusals=(RejectReason.BAD_REQUEST, RejectReason.NOT_FOUND),
    served_by_observer=False,
)
async def get_latest_checkpoint(request: web.Request) -> web.Response:
    """Get the latest checkpoint, which has a quorum's aggregate BLS signature and can be verified
    offline.
    """
    return _build_checkpoint_response(request, None)


@ROUTES.add(
    "checkpoint",
    "GET /v1/checkpoints/{height}",
    ANYBODY_KNOWN,
    wire_format="10. Checkpoints",
    query=_FORM_PARAM,
    media_types=_FILE_OR_NOTE,
    refusals=(RejectReason.BAD_REQUEST, RejectReason.NOT_FOUND),
    served_by_observer=False,
)
async def get_checkpoint(request: web.Request) -> web.Response:
    """Get the checkpoint at a given height, if one exists."""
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
            raise bad_request_error("The parameter `form` must be `document` or `note`.")


@ROUTES.add(
    "consistency",
    "GET /v1/history/consistency",
    ANYBODY_KNOWN,
    query={
        "from": f"A certified height. {NEEDED}",
        "to": f"A certified height that is at least `from`. {NEEDED}",
    },
    refusals=(RejectReason.BAD_REQUEST, RejectReason.NOT_FOUND, RejectReason.BELOW_SNAPSHOT),
)
async def get_consistency_proof(request: web.Request) -> schemas.ConsistencyResponse:
    """Get a consistency proof (RFC 6962) that the history up to one certified height is a prefix of
    the history up to another.
    """
    from_param = request.query.get("from")
    to_param = request.query.get("to")
    if from_param is None or to_param is None:
        raise bad_request_error("The parameters `from` and `to` are both required.")
    from_height = parse_height("from", from_param)
    to_height = parse_height("to", to_param)
    if from_height > to_height:
        raise bad_request_error("The parameter `from` must not be greater than `to`.")
    reader = request.app[DEPENDENCIES].node.reader
    from_root, to_root, proof = reader.prove_consistency(from_height, to_height)
    return schemas.ConsistencyResponse(
        sizes=[from_height + 1, to_height + 1],
        roots=[from_root.hex(), to_root.hex()],
        proof=[node_hash.hex() for node_hash in proof],
    )


@ROUTES.add(
    "links",
    "GET /v1/history/links",
    ANYBODY_KNOWN,
    response=schemas.LinksResponse,
    query={"from": f"A certified height. {NEEDED}"},
    media_types=BYTES_OR_JSON,
    refusals=(RejectReason.BAD_REQUEST, RejectReason.NOT_FOUND, RejectReason.BELOW_SNAPSHOT),
)
async def get_block_hashes(request: web.Request) -> web.Response:
    """Get consecutive 32-byte block hashes (`links`), up to the response limit. The block hashes
    are the leaves of the Merkle tree over the ledger's history.

    The response is binary unless the client accepts only JSON.
    """
    from_param = request.query.get("from")
    if from_param is None:
        raise bad_request_error("The parameter `from` is required.")
    first_height = parse_height("from", from_param)
    reader = request.app[DEPENDENCIES].node.reader
    packed_hashes = reader.read_block_hashes(first_height, bounds.LINKS_PER_ANSWER_MAX)
    if accepts_only_json(request.headers):
        hex_hashes = [
            packed_hashes[offset : offset + LINK_BYTES].hex()
            for offset in range(0, len(packed_hashes), LINK_BYTES)
        ]
        return model_response(schemas.LinksResponse(first=first_height, links=hex_hashes))
    return web.Response(body=packed_hashes, content_type="application/octet-stream")


@ROUTES.add(
    "epochs",
    "GET /v1/epochs",
    ANYBODY_KNOWN | {Scope.READ_ACCOUNTS},  # every client that verifies proofs needs them
    response=schemas.EpochsResponse,
    query={"from": "Start with the change that begins this epoch. The default is 1."},
    refusals=(RejectReason.BAD_REQUEST,),
)
async def get_epoch_steps(request: web.Request) -> web.Response:
    """Get up to 64 consecutive validator set changes, each certified by the validators that it
    replaces. A node retains every validator set change, even if it prunes blocks.
    """
    first_epoch = parse_height("from", request.query.get("from", "1"))
    if first_epoch == 0:
        raise bad_request_error(
            "The parameter `from` must be at least 1. The genesis document defines epoch 0."
        )
    page = request.app[DEPENDENCIES].node.reader.read_epoch_page(first_epoch)
    body = msgspec.json.encode(to_document(page))
    return web.Response(body=body, content_type="application/json")
