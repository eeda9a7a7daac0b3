"""The request with which a node asks the fraud service for scores."""

from typing import Annotated, Final

from msgspec import Meta, Struct

PATH: Final = "/v1/scores"


class Question(Struct, frozen=True):
    """What a node sends, in msgpack. The answer is a list of signed transactions `Attest`."""

    now_ms: Annotated[int, Meta(ge=0, lt=2**53)]
    """The node's clock: a ledger without payments has no newer time than its last block."""
    payments: list[bytes]
