"""The pydantic models of the control routes."""

from typing import Annotated

from pydantic import StringConstraints

from tallystick.network.wire.bounds import TRANSACTION_BYTES_MAX
from tallystick.services.books.api.struct_models import Model, derive_model
from tallystick.services.books.compliance.controls import documents

LimitSets = derive_model(documents.LimitSets)
BankRoleChanges = derive_model(documents.BankRoleChanges)
Restrictions = derive_model(documents.Restrictions)
IncomingFindings = derive_model(documents.IncomingFindings)
Customer = derive_model(documents.Customer)
LimitReplay = derive_model(documents.LimitReplay)


class LimitReplayRequest(Model):
    """A proposed change of limit rows."""

    change: Annotated[str, StringConstraints(max_length=2 * TRANSACTION_BYTES_MAX)]
    """An encoded `Change` or `ChangePolicy` in hex. It need not be signed."""
    days: int = 30
