"""Parses JSON-RPC 2.0 requests and builds responses (https://www.jsonrpc.org/specification)."""

from collections.abc import Sequence
from typing import Any, Final

import msgspec

from tallystick.network.ethereum.errors import BAD_JSON, BAD_REQUEST, TOO_MUCH, RpcError

BATCH_MAX: Final = 100
"""The maximum number of requests in one batch."""


class Request(msgspec.Struct, frozen=True, gc=False):
    """A JSON-RPC request. Unknown fields are ignored."""

    method: str
    params: list[Any] | dict[str, Any] | None = None
    id: int | str | float | None = None
    jsonrpc: str = "2.0"


_ONE: Final = msgspec.json.Decoder(Request)
_MANY: Final = msgspec.json.Decoder(list[msgspec.Raw])


def requests_from(body: bytes) -> list[Request | RpcError]:
    """Parse a JSON-RPC batch into a request or an error per element.

    Raises `RpcError` if the batch as a whole is invalid.
    """
    raws = _decoded(_MANY, body)
    if not raws:
        raise RpcError(BAD_REQUEST, "A batch must contain at least one request.")
    if len(raws) > BATCH_MAX:
        raise RpcError(TOO_MUCH, f"A batch must contain at most {BATCH_MAX} requests.")
    found: list[Request | RpcError] = []
    for raw in raws:
        try:
            found.append(request_from(bytes(raw)))
        except RpcError as error:
            found.append(error)
    return found


def request_from(body: bytes) -> Request:
    """Parse a single JSON-RPC request, or raise `RpcError` if it is invalid."""
    found: Request = _decoded(_ONE, body)
    return found


def is_batch(body: bytes) -> bool:
    return body.lstrip()[:1] == b"["


def params_of(request: Request) -> Sequence[Any]:
    """Return a request's positional parameters. Ethereum methods do not accept named parameters."""
    if isinstance(request.params, dict):
        raise RpcError(BAD_REQUEST, "params must be a list.")
    return request.params or ()


def answer_to(id_: object, result: object) -> dict[str, Any]:
    """Build the JSON-RPC response for a result or an `RpcError`."""
    if isinstance(result, RpcError):
        return {"jsonrpc": "2.0", "id": id_, "error": result.document()}
    return {"jsonrpc": "2.0", "id": id_, "result": result}


def _decoded(decoder: "msgspec.json.Decoder[Any]", body: bytes) -> Any:
    try:
        return decoder.decode(body)
    except msgspec.ValidationError as error:
        raise RpcError(BAD_REQUEST, f"Invalid JSON-RPC request: {error}") from None
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        raise RpcError(BAD_JSON, "The request body is not valid JSON.") from None
