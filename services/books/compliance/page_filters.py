"""Reads the filters that the lists of cases, restrictions and log entries share.

A filter that cannot be applied is left out, and the page says why beside its field.
"""

from collections.abc import Iterator
from contextlib import contextmanager, suppress

from tallystick.network.proofs.payment_details import parse_account
from tallystick.network.wire.errors import Refused, bad_request_error
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.payments.account_fields import resolve_account
from tallystick.services.books.web.request_context import PageRequest
from tallystick.services.compliance.cases.customer_queries import search_customers
from tallystick.services.compliance.cases.scopes import Scope, load_case_scope, load_customer_scope
from tallystick.services.database.visibility import Officer


class FieldErrors(dict[str, str]):
    """The message for each field whose value was refused."""

    @contextmanager
    def catch(self, field: str) -> Iterator[None]:
        """Record the enclosed code's refusal of a value as this field's message."""
        try:
            yield
        except Refused as error:
            if error.reason is RejectReason.NOT_READY:
                raise
            self[field] = error.detail or "Your bank has no such account."


def get_nonempty_fields(page_request: PageRequest, *names: str) -> dict[str, str]:
    """Return those of the named query parameters that are not empty."""
    return {name: text for name in names if (text := page_request.query_parameter(name))}


def parse_selected_period(page_request: PageRequest) -> tuple[int | None, int | None]:
    """Return the period of the date fields `from` and `to`, including both days."""
    first, last = (
        page_request.parse_day(page_request.query_parameter(name)) for name in ("from", "to")
    )
    return None if first is None else first.from_ms, None if last is None else last.to_ms


def read_period_filter(
    page_request: PageRequest, errors: FieldErrors
) -> tuple[int | None, int | None]:
    """Return `parse_selected_period`, or an unlimited period if a date is invalid."""
    for name in "from", "to":
        with errors.catch(name):
            page_request.parse_day(page_request.query_parameter(name))
    return (None, None) if errors.keys() & {"from", "to"} else parse_selected_period(page_request)


async def read_scope_filters(
    page_request: PageRequest, officer: Officer, errors: FieldErrors
) -> list[Scope]:
    """Return what the fields `case` and `customer` select."""
    scopes, run_query = [], page_request.books.run_query
    if text := page_request.query_parameter("case"):
        with errors.catch("case"):
            if not (text.isascii() and text.isdigit() and len(text) < 10):
                raise bad_request_error("Enter a case's number, such as 17.")
            scopes.append(await run_query(load_case_scope, officer.bank, int(text)))
    if text := page_request.query_parameter("customer"):
        with errors.catch("customer"):
            key = await resolve_customer(page_request, officer, text)
            scopes.append(await run_query(load_customer_scope, officer.bank, key))
    return scopes


async def resolve_customer(page_request: PageRequest, officer: Officer, text: str) -> bytes:
    """Return the ledger account or the hub customer that `text` names, or raise `Refused`."""
    with suppress(Refused):
        return parse_account(text.strip())
    customers = await page_request.books.run_query(search_customers, officer, text.strip())
    if len(customers) > 1:
        raise bad_request_error("Several customers have this name. Enter an IBAN or account ID.")
    if customers:
        return customers[0].id
    try:
        return await resolve_account(page_request, text)
    except Refused as error:
        if error.reason is not RejectReason.BAD_FIELD:
            raise
        raise bad_request_error("No customer has exactly this name or account.") from None
