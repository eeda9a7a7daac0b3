"""Request and response schemas for a bank's payee directory."""

from typing import Annotated

from pydantic import Field, StringConstraints

from tallystick.server.http.schemas import Hex
from tallystick.services.books.api.schemas import Model, Party
from tallystick.services.personal_data.payee_directory import TOGETHER_MAX
from tallystick.services.personal_data.payee_entry import TEXT_MAX

Typed = Annotated[str, StringConstraints(max_length=TEXT_MAX)]


class NewPayee(Model):
    """A payee to add to the directory, as entered by a user."""

    name: Typed
    account: Typed
    """The payee's ledger account id, as 40 hex digits."""
    iban: Typed = ""
    bic: Typed = ""
    """The BIC of the payee's bank, or a clearing system id such as `USABA/021000021`. Without an
    IBAN or number, the payee is that bank itself.
    """
    number: Typed = ""
    """The payee's account number at that bank, if the account has no IBAN."""


class NewPayees(Model):
    payees: Annotated[list[NewPayee], Field(min_length=1, max_length=TOGETHER_MAX)]
    replace: bool = False
    """Replace existing entries with the same IBAN or number, or with the same name if the payee has
    neither.
    """
    check: bool = False
    """Dry run: report the result without changing anything."""


class WrongPayee(Model):
    """The reason why a payee cannot be added."""

    place: int
    """Zero-based index of the payee in the request."""
    field: str
    sentence: str


class AddedPayees(Model):
    """The result of adding payees. If `wrong` is not empty, nothing was changed."""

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
    texts: Annotated[list[Typed], Field(min_length=1, max_length=1_000)]
    """Names, IBANs, or a bank and account number such as `DEUTDEFF 1234567`."""


class MeantPayees(Model):
    """The payees that match one search text. If there are several, the user must choose."""

    payees: list[Payee]
    fault: str
    """Why the search text is invalid, such as wrong IBAN check digits."""


class FoundPayees(Model):
    found: list[MeantPayees]
    """One result per search text, in request order."""
