"""Schemas, routes and handlers for a bank's payee directory. Names are sent in request bodies,
because URLs end up in logs.
"""

import re
from typing import Annotated, Final

from aiohttp import web
from pydantic import Field, StringConstraints

from tallystick.network.wire.errors import Refused, bad_request_error
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server.auth.tokens import Scope
from tallystick.server.http.json_body import parse_json_body
from tallystick.server.http.middleware import PRINCIPAL
from tallystick.server.http.schemas import Hex, Model
from tallystick.services.books.api.dependencies import BOOKS, get_viewer, run_query
from tallystick.services.books.api.route_table import BooksRouteTable
from tallystick.services.books.api.route_terms import LOOKUP_REFUSALS
from tallystick.services.books.api.schemas import Party
from tallystick.services.books.api.serializers import serialize_party_model
from tallystick.services.books.people import payee_directory
from tallystick.services.books.people.payee_directory import DirectoryPayee
from tallystick.services.books.people.user_data_routes import Removed
from tallystick.services.personal_data.payee_directory import LISTED_MAX, PAYEES_PER_REQUEST_MAX
from tallystick.services.personal_data.payee_entry import TEXT_MAX

InputText = Annotated[str, StringConstraints(max_length=TEXT_MAX)]


class NewPayee(Model):
    """A payee to add to the payee directory, as entered by a user."""

    name: InputText
    account: InputText
    """The payee's ledger account id, as 40 hex digits."""
    iban: InputText = ""
    bic: InputText = ""
    """The BIC of the payee's bank, or a clearing system id such as `USABA/021000021`. Without an
    IBAN or number, the payee is that bank itself.
    """
    number: InputText = ""
    """The payee's account number at that bank, if the account has no IBAN."""
    customer_type: InputText = ""
    """`person` or `organization`. Sanctions screening uses this and the next two fields to rule out
    namesakes.
    """
    birth_date: InputText = ""
    """A date such as `1961-03-02`, or a year."""
    country: InputText = ""
    """A person's nationality or an organization's country, as an ISO 3166 code or English name."""
    customer_number: InputText = ""
    """Your bank's number for the customer who holds the account. This and the next two fields are
    ignored for an account at another bank.
    """
    held_from: InputText = ""
    """The first day on which the customer held the account."""
    held_until: InputText = ""
    """The last day on which the customer held the account. A future day is ignored."""


class NewPayees(Model):
    payees: Annotated[list[NewPayee], Field(min_length=1, max_length=PAYEES_PER_REQUEST_MAX)]
    replace: bool = False
    """Replace existing entries with the same IBAN or number, or with the same name if the payee has
    neither.
    """
    check: bool = False
    """Dry run: report the result without changing anything."""
    additional: bool = False
    """Accept a payee whose name is already in the directory with another account, or a further
    holder of an account.
    """
    allow_other_names: bool = False
    """Confirm that different names under one customer number are the same customer."""


class WrongPayee(Model):
    """The reason why a payee cannot be added."""

    place: int
    """Zero-based index of the payee in the request."""
    field: str
    sentence: str


class AddedPayees(Model):
    """The result of adding payees. If any payee is invalid, it is listed in the `wrong` field and
    no payees are added."""

    added: int
    known: int
    """The number of payees that were already in the directory."""
    replaced: int
    wrong: list[WrongPayee]


class Payee(Model):
    """An entry in the payee directory, including who added it."""

    id: Hex
    name: str
    party: Party
    iban: str
    bic: str
    number: str
    customer_type: str = ""
    birth_date: str = ""
    country: str = ""
    customer_number: str = ""
    held_from: str = ""
    held_until: str = ""
    author: str
    added_ms: int
    ended_by: str | None
    ended_ms: int | None
    """When the entry was replaced or removed; null while it is active."""


class Payees(Model):
    payees: list[Payee]
    next: Hex | None
    """Pass this as `older_than` to get the next page; null on the last page."""


class WantedPayees(Model):
    texts: Annotated[list[InputText], Field(min_length=1, max_length=1_000)]
    """Names, IBANs, or a bank and account number such as `DEUTDEFF 1234567`."""


class MeantPayees(Model):
    """The payees that match one search term. If several payees match, the user must choose one."""

    payees: list[Payee]
    fault: str
    """Why the search text is invalid, such as wrong IBAN check digits."""


class FoundPayees(Model):
    found: list[MeantPayees]
    """One result per search text, in request order."""


_READ_SCOPES: Final = frozenset({Scope.READ_OWN})

ROUTES: Final = BooksRouteTable(refusals=LOOKUP_REFUSALS, checks_query=False)


WRITE_SCOPES: Final = frozenset({Scope.SUBMIT, Scope.READ_OWN, Scope.GATEWAY})
"""Scopes that are all required to change a directory."""
_PAYEE_ID: Final = re.compile("[0-9a-fA-F]{32}")


@ROUTES.add(
    "payees",
    "GET /v1/payees",
    _READ_SCOPES,
    query={
        "older_than": "Cursor: the value of `next` on the previous page.",
        "ended": "`true` to include replaced and removed entries.",
    },
    logs_access=True,
)
async def list_payees(request: web.Request) -> Payees:
    """List your bank's payee directory, newest first."""
    cursor = request.query.get("older_than")
    ended = request.query.get("ended", "false")
    if ended not in ("true", "false"):
        raise bad_request_error("The parameter `ended` must be true or false.")
    older_than = None if cursor is None else _parse_payee_id(cursor)
    viewer = get_viewer(request)
    entries = await run_query(
        request, payee_directory.list_payees, viewer, older_than, LISTED_MAX, ended=ended == "true"
    )
    next_cursor = entries[-1].entry.id.hex() if len(entries) == LISTED_MAX else None
    return Payees(payees=[_serialize_payee(entry) for entry in entries], next=next_cursor)


@ROUTES.add(
    "find_payees", "POST /v1/payees/find", _READ_SCOPES, request=WantedPayees, logs_access=True
)
async def find_payees(request: web.Request) -> FoundPayees:
    """Look up payees in your bank's directory by name, IBAN or account number."""
    texts = (await parse_json_body(request, WantedPayees)).texts
    viewer = get_viewer(request)
    results = [
        MeantPayees(payees=[_serialize_payee(payee) for payee in match.payees], fault=match.error)
        for match in await run_query(request, payee_directory.match_payees, viewer, texts)
    ]
    return FoundPayees(found=results)


@ROUTES.add("add_payees", "POST /v1/payees", _READ_SCOPES, request=NewPayees)
async def add_payees(request: web.Request) -> AddedPayees:
    """Add payees to your bank's directory atomically. The token must also have the scopes `submit`
    and `gateway`.
    """
    _require_write_scopes(request)
    body = await parse_json_body(request, NewPayees)
    deps = request.app[BOOKS]
    new_payees = [payee.model_dump() for payee in body.payees]
    result = await payee_directory.add_payees(
        deps.books,
        get_viewer(request),
        new_payees,
        deps.now_ms(),
        replace=body.replace,
        check=body.check,
        additional=body.additional,
        allow_other_names=body.allow_other_names,
    )
    errors = [WrongPayee.model_validate(error, from_attributes=True) for error in result.wrong]
    return AddedPayees(
        added=result.added, known=result.known, replaced=result.replaced, wrong=errors
    )


@ROUTES.add("remove_payee", "DELETE /v1/payees/{payee}", _READ_SCOPES)
async def remove_payee(request: web.Request) -> Removed:
    """Remove a payee from your bank's directory. The token must also have the scopes `submit` and
    `gateway`.
    """
    _require_write_scopes(request)
    parts = request.app[BOOKS]
    payee_id = _parse_payee_id(request.match_info["payee"])
    viewer = get_viewer(request)
    await payee_directory.remove_payee(parts.books, viewer, payee_id, parts.now_ms())
    return Removed(removed=True)


def _require_write_scopes(request: web.Request) -> None:
    if not request[PRINCIPAL].scopes >= WRITE_SCOPES:
        raise Refused(RejectReason.FORBIDDEN, payee_directory.SCOPES_REQUIRED)


def _parse_payee_id(text: str) -> bytes:
    if not _PAYEE_ID.fullmatch(text):
        raise bad_request_error("A payee id must be 32 hex digits.")
    return bytes.fromhex(text)


def _serialize_payee(directory_payee: DirectoryPayee) -> Payee:
    entry = directory_payee.entry
    payee = entry.payee
    return Payee(
        id=entry.id.hex(),
        name=payee.name,
        party=serialize_party_model(directory_payee.party),
        iban=payee.iban,
        bic=payee.bic,
        number=payee.number,
        customer_type=payee.customer_type,
        birth_date=payee.birth_date,
        country=payee.country,
        customer_number=payee.customer_number,
        held_from=payee.held_from,
        held_until=payee.held_until,
        author=entry.author,
        added_ms=entry.added_ms,
        ended_by=entry.ended_by,
        ended_ms=entry.ended_ms,
    )
