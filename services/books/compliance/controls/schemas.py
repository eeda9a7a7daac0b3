"""The request body of the control routes."""

from typing import Annotated

from pydantic import StringConstraints

from tallystick.network.wire.bounds import TRANSACTION_BYTES_MAX
from tallystick.services.books.api.struct_models import Model


class LimitReplayRequest(Model):
    """A proposed change of limit rows."""

    change: Annotated[str, StringConstraints(max_length=2 * TRANSACTION_BYTES_MAX)]
    """An encoded `Change` or `ChangePolicy` in hex. It need not be signed."""
    days: int = 30
