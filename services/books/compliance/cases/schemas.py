"""The request bodies of the case routes."""

from typing import Annotated

from pydantic import Field, StrictInt

from tallystick.services.books.api.struct_models import Model
from tallystick.services.books.compliance.cases.actions import CaseAction
from tallystick.services.books.compliance.cases.views import CaseOutcome

_Number = Annotated[StrictInt, Field(ge=0, lt=2**53)]


class NewCase(Model):
    """A request to open a case without an alert."""

    account: str
    reason: str


class NewCaseEvent(Model):
    """A change to a case."""

    action: CaseAction
    text: str = ""
    """The note or the reason, up to 4,000 characters. Required except for `assign`."""
    owner: str = ""
    """For `assign`: the subject of the new owner's token. Empty leaves the case unassigned."""
    deadline_ms: _Number | None = None
    """For `set_deadline`."""
    outcome: CaseOutcome | None = None
    """For `decide`."""
    alert: str = ""
    """For `clear_hit`, `confirm_hit`, `return_payment` and `waive_step`: the id of the alert."""
    version: _Number | None = None
    """For `decide`: the version that you read. The request fails if an alert was added since."""
    no_freeze_reason: str | None = None
    """For `confirm_hit`: why the customer's accounts are not to be frozen. By default they are."""
