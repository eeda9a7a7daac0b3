"""Carries an officer's reason for a signed transaction from its form into a case.

The ledger records who signed a decision, but has no field for a reason.
"""

from collections.abc import Mapping, Sequence

import structlog

from tallystick.common.errors import OperationalError
from tallystick.network.wire.errors import Refused
from tallystick.services.books.web.request_context import PageRequest
from tallystick.services.compliance.cases.actions import record_submission, require_text
from tallystick.services.compliance.cases.store import EventKind, NewEvent

log = structlog.get_logger("tallystick.books.pages")


def read_reason(page_request: PageRequest, form: Mapping[str, str], *, is_required: bool) -> str:
    """Return the reason in a form, or raise `Refused`. Only officers can write to a case."""
    text = form.get("text", "")
    if page_request.find_officer() is None or not (is_required or text.strip()):
        return ""
    return require_text(text, "a reason for the decision")


async def save_reason(
    page_request: PageRequest,
    form: Mapping[str, str],
    kind: EventKind,
    value: bytes,
    customer: bytes,
    cases: Sequence[int] = (),
) -> str:
    """Record a form's reason, if it has one, as `record_submission` does.

    Return a warning if that fails, which must not prevent a freeze or a denial.
    """
    if reason := read_reason(page_request, form, is_required=False):
        event = NewEvent(kind, page_request.now_ms, value=value.hex(), text=reason)
        officer = page_request.require_officer()
        try:
            await record_submission(page_request.books, officer, cases, customer, event)
        except (OperationalError, Refused) as error:
            log.warning("could not save the reason for a decision", error=str(error))
            return "Your reason may not have been saved. Add it to the case as a note."
    return ""
