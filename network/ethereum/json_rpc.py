"""Parses JSON-RPC 2.0 requests and builds responses (https://www.jsonrpc.org/specification)."""

from collections.abc import Sequence
from typing import Any, Final

import msgspec

from tallystick.network.ethereum.errors import BAD_JSON, BAD_REQUEST, LIMIT_EXCEEDED, RpcError

BATCH_MAX: Final = 100
"""The maximum number of requests in one batch."""


class Request(msgspec.Struct, frozen=True, gc=False):
    """A JSON-RPC request. Unknown fields are ignored."""

    method: str
    params: list[Any] | dict[str, Any] | None = None
    id: int | str | float | None = None
    jsonrpc: str = "2.0"


_REQUEST_DECODER: Final = msgspec.json.Decoder(Request)
_BATCH_DECODER: Final = msgspec.json.Decoder(list[msgspec.Raw])


def parse_batch(body: bytes) -> list[Request | RpcError]:
    """Parse a JSON-RPC batch into a request or an error per element.

    Raises `RpcError` if the batch as a whole is invalid.
    """
    elements = _decode_json(_BATCH_DECODER, body)
    if not elements:
        raise RpcError(BAD_REQUEST, "A batch must contain at least one request.")
    if len(elements) > BATCH_MAX:
        raise RpcError(LIMIT_EXCEEDED, f"A batch must contain at most {BATCH_MAX} requests.")
    requests: list[Request | RpcError] = []
    for raw in elements:
        try:
            requests.append(parse_request(bytes(raw)))
        except RpcError as error:
            requests.append(error)
    return requests


def parse_request(body: bytes) -> Request:
    """Parse a single JSON-RPC request, or raise `RpcError` if it is invalid."""
    request: Request = _decode_json(_REQUEST_DECODER, body)
    return request


def is_batch(body: bytes) -> bool:
    return body.lstrip()[:1] == b"["


def get_positional_params(request: Request) -> Sequence[Any]:
    """Return a request's positional parameters. Ethereum methods do not accept named parameters."""
    if isinstance(request.params, dict):
        raise RpcError(BAD_REQUEST, "params must be a list.")
    return request.params or ()


def build_response(request_id: object, result: object) -> dict[str, Any]:
    if isinstance(result, RpcError):
        return {"jsonrpc": "2.0", "id": request_id, "error": result.to_json()}
    return {"jsonrpc": "2.0", "id": request_id, "result": result}


def _decode_json(decoder: "msgspec.json.Decoder[Any]", body: bytes) -> Any:
    try:
        return decoder.decode(body)
    except msgspec.ValidationError as error:
        raise RpcError(BAD_REQUEST, f"Invalid JSON-RPC request: {error}") from None
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        raise RpcError(BAD_JSON, "The request body is not valid JSON.") from None
