"""The shapes of a bank's directory of payees."""

from typing import Annotated

from pydantic import Field, StringConstraints

from tallystick.server.http.schemas import Hex
from tallystick.services.books.api.schemas import Model, Party
from tallystick.services.personal_data.payee_directory import TOGETHER_MAX
from tallystick.services.personal_data.payee_entry import TEXT_MAX

Typed = Annotated[str, StringConstraints(max_length=TEXT_MAX)]


class NewPayee(Model):
    """Somebody who is paid at a ledger account, as people type him."""

    name: Typed
    account: Typed
    """40 hex digits."""
    iban: Typed = ""
    bic: Typed = ""
    """Of his bank; a clearing system's number is written as in `USABA/021000021`. With neither IBAN nor number, this is that bank itself."""
    number: Typed = ""
    """Of his account at that bank, if it has no IBAN."""


class NewPayees(Model):
    payees: Annotated[list[NewPayee], Field(min_length=1, max_length=TOGETHER_MAX)]
    replace: bool = False
    """End what the directory has under the same IBAN or number, or, with neither, under the same name."""
    check: bool = False
    """Change nothing, and say what would come of it."""


class WrongPayee(Model):
    """Why one of them cannot be added."""

    place: int
    """Which one, counted from 0."""
    field: str
    sentence: str


class AddedPayees(Model):
    """What came of it. With anything in `wrong`, nothing was changed."""

    added: int
    known: int
    """Were in the directory already."""
    replaced: int
    wrong: list[WrongPayee]


class Payee(Model):
    """An entry of the directory, and who has put it there."""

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
    """Null: it holds."""


class Payees(Model):
    payees: list[Payee]
    next: Hex | None
    """Ask again with `older_than` for more; null: that was all."""


class WantedPayees(Model):
    texts: Annotated[list[Typed], Field(min_length=1, max_length=1_000)]
    """Names, IBANs, or banks with numbers, as in `DEUTDEFF 1234567`."""


class MeantPayees(Model):
    """Whom a text means; with several, somebody has to choose."""

    payees: list[Payee]
    fault: str
    """What is wrong with the text itself, such as an IBAN's check digits."""


class FoundPayees(Model):
    found: list[MeantPayees]
    """In the order of the texts."""
