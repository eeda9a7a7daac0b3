"""The request with which a node asks the fraud service for scores."""

from typing import Annotated, Final

from msgspec import Meta, Struct

PATH: Final = "/v1/scores"


class Question(Struct, frozen=True):
    """A node's request to the fraud service to score a list of payments, encoded as MessagePack.

    The response is a list of signed `Attest` transactions.
    """

    now_ms: Annotated[int, Meta(ge=0, lt=2**53)]
    """The node's clock: a ledger without payments has no newer time than its last block."""
    payments: list[bytes]
    assess: bool = False
    """Whether to attest a complete assessment (`Subject.ASSESSMENT`) of every kind of payment,
    instead of only the score of a `Payment`. A node sets it from protocol level 4.
    """
    required: tuple[int, ...] = ()
    """The indexes of the payments that the ledger holds or rejects without an assessment."""
