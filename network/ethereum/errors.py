"""JSON-RPC errors, with the codes that Ethereum libraries expect (EIP-1474, EIP-1193)."""

from typing import Final

BAD_JSON: Final = -32700
BAD_REQUEST: Final = -32600
NO_METHOD: Final = -32601
BAD_PARAMS: Final = -32602
INTERNAL: Final = -32603
REFUSED: Final = -32000
UNAVAILABLE: Final = -32002
"""A temporary failure. The client should retry shortly."""
LIMIT_EXCEEDED: Final = -32005
REVERTED: Final = 3
"""A reverted call. Libraries decode the reason from the error's `data`."""


class RpcError(Exception):
    """A JSON-RPC error that is returned to the client instead of a result."""

    def __init__(self, code: int, message: str, data: str | None = None) -> None:
        super().__init__(message)
        self.code = code
        self.message = message
        self.data = data

    def to_json(self) -> dict[str, object]:
        """Return the `error` object of the JSON-RPC response."""
        error: dict[str, object] = {"code": self.code, "message": self.message}
        return error if self.data is None else error | {"data": self.data}


def invalid_params_error(message: str) -> RpcError:
    return RpcError(BAD_PARAMS, message)
