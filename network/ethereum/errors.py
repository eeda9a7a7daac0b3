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
TOO_MUCH: Final = -32005
REVERTED: Final = 3
"""A reverted call. Libraries decode the reason from the error's `data`."""


class RpcError(Exception):
    """A JSON-RPC error that is returned to the client instead of a result."""

    def __init__(self, code: int, sentence: str, data: str | None = None) -> None:
        super().__init__(sentence)
        self.code = code
        self.sentence = sentence
        self.data = data

    def document(self) -> dict[str, object]:
        """Return the `error` object of the JSON-RPC response."""
        found: dict[str, object] = {"code": self.code, "message": self.sentence}
        return found if self.data is None else found | {"data": self.data}


def bad_params(sentence: str) -> RpcError:
    """Return an "invalid params" error with the given message."""
    return RpcError(BAD_PARAMS, sentence)
