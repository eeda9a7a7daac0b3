"""The books service's response about how much of an incoming payment the payee's bank has sent back
to the payer.
"""

from typing import Annotated

from msgspec import Meta, Struct

_Minor = Annotated[str, Meta(pattern=r"\A[0-9]{1,30}\Z")]


class ReturnedAmountResponse(Struct, frozen=True):
    """How much of an incoming payment was sent back to the payer: the settled and the pending
    amount, in minor units.
    """

    settled_minor: _Minor
    pending_minor: _Minor
