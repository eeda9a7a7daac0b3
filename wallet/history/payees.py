"""A bank's directory of payees, as its books keep it: asked and changed by a wallet.

Whom a text means is for people to decide where the books name several (`Meant.account`).
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, TypeVar

import msgspec
from msgspec import Struct

from tallystick.network.wire.ids import AccountId
from tallystick.wallet.errors import BadFile, Unreachable
from tallystick.wallet.history.books_http import NO_BOOKS, NO_BOOKS_HINT
from tallystick.wallet.history.entries import PartyAnswer
from tallystick.wallet.transport.endpoints import Endpoints, Silent
from tallystick.wallet.transport.responses import HexText, Text, problem_of, read_json

if TYPE_CHECKING:
    from collections.abc import Iterator

T = TypeVar("T")

TEXTS_MAX: Final = 250
"""Texts in one request, whose answer may name five payees for each."""
ANSWER_S: Final = 30.0
"""What the books may take for thousands of payees."""


class KnownPayee(Struct, frozen=True):
    """An entry of the directory."""

    id: HexText
    name: Text
    party: PartyAnswer
    iban: Text = ""
    bic: Text = ""
    number: Text = ""
    author: Text = ""
    added_ms: int = 0
    ended_by: Text | None = None
    ended_ms: int | None = None

    @property
    def account(self) -> AccountId:
        return AccountId(bytes.fromhex(self.party.account))

    @property
    def own(self) -> str:
        """What tells him from others of his name: his IBAN, or his number at a bank."""
        return self.iban or f"{self.bic} {self.number}".strip()


class Meant(Struct, frozen=True):
    """Whom a text means."""

    payees: tuple[KnownPayee, ...]
    fault: Text = ""
    """What is wrong with the text itself, such as an IBAN's check digits."""

    @property
    def account(self) -> AccountId | None:
        """The one account that is meant; None if there is none, or more than one."""
        accounts = {each.account for each in self.payees}
        return accounts.pop() if len(accounts) == 1 else None


class WrongPayee(Struct, frozen=True):
    """Why a payee cannot be added."""

    place: int
    field: Text
    sentence: Text


class AddedPayees(Struct, frozen=True):
    """What came of adding payees. With anything in `wrong`, nothing was changed."""

    added: int
    known: int
    replaced: int
    wrong: tuple[WrongPayee, ...] = ()


class _Listed(Struct, frozen=True):
    payees: tuple[KnownPayee, ...]
    next: HexText | None = None


class _Found(Struct, frozen=True):
    found: tuple[Meant, ...]


class _Removed(Struct, frozen=True):
    removed: bool


class Payees:
    """The directory of the bank whose token this wallet has."""

    def __init__(self, books: Endpoints) -> None:
        self._books = books

    async def listed(self, *, ended: bool = False) -> list[KnownPayee]:
        """All entries, the newest first. `ended`: also what was replaced or removed."""
        found: list[KnownPayee] = []
        path = "/v1/payees?ended=" + ("true" if ended else "false")
        page = await self._call("GET", path, None, _Listed)
        while page.next:
            found += page.payees
            page = await self._call("GET", f"{path}&older_than={page.next}", None, _Listed)
        return [*found, *page.payees]

    async def find(self, texts: Sequence[str]) -> dict[str, Meant]:
        """Whom each text means: a name, an IBAN, or a bank and a number there."""
        meant: dict[str, Meant] = {}
        for some in _batched(list(dict.fromkeys(texts))):
            answer = await self._call("POST", "/v1/payees/find", {"texts": some}, _Found)
            meant |= dict(zip(some, answer.found, strict=True))
        return meant

    async def add(
        self, payees: Sequence[Mapping[str, str]], *, replace: bool = False, check: bool = False
    ) -> AddedPayees:
        """Put up to 10,000 payees into the directory, all of them or none: each with `name`, `account`, and `iban`, or `bic` and `number`.
        `check` only says what would come of it."""
        body = {"payees": list(payees), "replace": replace, "check": check}
        return await self._call("POST", "/v1/payees", body, AddedPayees)

    async def remove(self, id_: str) -> None:
        """Remove the entry with this id."""
        await self._call("DELETE", f"/v1/payees/{id_}", None, _Removed)

    async def _call(self, method: str, path: str, document: Any, shape: type[T]) -> T:
        """The first answer that books give. Each request may come twice: what is there already is known, and not added again."""
        body = None if document is None else msgspec.json.encode(document)
        if not self._books.all:
            raise BadFile(NO_BOOKS, hint=NO_BOOKS_HINT)
        for endpoint in self._books.ordered():
            with suppress(Silent):
                answer = await self._books.call(
                    endpoint, method, path, body=body, timeout_s=ANSWER_S
                )
                if answer.status != 200:
                    raise problem_of(answer)
                return read_json(answer, shape)
        raise Unreachable("no books answer")


def _batched(values: Sequence[T]) -> "Iterator[list[T]]":
    for begin in range(0, len(values), TEXTS_MAX):
        yield list(values[begin : begin + TEXTS_MAX])
