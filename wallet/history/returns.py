"""The books service's response about the returns of an incoming payment."""

from typing import Annotated

from msgspec import Meta, Struct

_Minor = Annotated[str, Meta(pattern=r"\A[0-9]{1,30}\Z")]


class ReturnedAnswer(Struct, frozen=True):
    """The response of the route `returned`."""

    settled_minor: _Minor
    pending_minor: _Minor
